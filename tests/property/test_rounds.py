"""Shards execute rounds in the order that workers flushed them, however messages are delayed.

A round is the set of messages that a worker sends to the shards in one flush.
"""

from __future__ import annotations

from collections import deque
from random import Random

import pytest

from actors.ipc.mailbox import MemoryLink
from actors.ipc.rounds import Rounds
from protocol.reply import Reply
from router.worker.dispatch.dispatch import WorkerDispatcher
from tests.support.resp_client import encode, parse
from tests.support.shard import TABLE, new_executor

KEYS = b"b", b"a"  # by shard
SLOTS = [(0, 8191, 0), (8192, 16383, 1)]
OVER_THE_COPY_LIMIT = encode("SET", "{a}large", "x" * 60_000) * 5


class Rig:
    """In-process workers and two shards, whose links hold requests until `deliver`.

    The shards' replies are discarded.
    """

    def __init__(self, workers):
        self.rounds = Rounds()
        self.shards = [new_executor() for _ in KEYS]
        for index, shard in enumerate(self.shards):
            shard.join(self.rounds, index)
        self.wires = {}  # (worker, shard) -> the shard's link, and the messages in flight
        self.numbers = {}
        self.before_send = lambda worker, shard: None
        self.flushed = []  # the model
        self.workers = [self.start(worker) for worker in range(workers)]

    def start(self, worker, announced=True):
        dispatcher = WorkerDispatcher(TABLE, len(KEYS))
        dispatcher.join(self.rounds, worker, 1)
        dispatcher.set_slots(SLOTS)
        dispatcher.batch_bytes_kept_max = 0
        for shard in range(len(KEYS)):

            def carry(_, data, shard=shard):
                self.before_send(worker, shard)
                self.wires[worker, shard][1].append(data)

            self.wires[worker, shard] = MemoryLink("shard", lambda *_: None), deque()
            dispatcher.shard_up(shard, 1, MemoryLink("worker", carry), MemoryLink("bulk"))
            if announced:
                self.announce(worker, shard)
        return dispatcher

    def announce(self, worker, shard):
        links = self.wires[worker, shard][0], MemoryLink("bulk")
        self.numbers[worker, shard] = self.shards[shard].add_links(*links, worker, 1)

    def flush(self, worker, padding=b""):
        value = len(self.flushed)
        self.flushed.append(value)
        session = self.workers[worker].open_session(value + 1)
        session.push(padding + b"".join(encode("RPUSH", key, value) for key in KEYS))
        self.workers[worker].post()

    def deliver(self, worker, shard, count=1000):
        link, queue = self.wires[worker, shard]
        for _ in range(min(count, len(queue))):
            link.deliver(queue.popleft())
        self.shards[shard].service()

    def executed(self, shard):
        reply = Reply(2)
        self.shards[shard].runner.run_arguments([b"LRANGE", KEYS[shard], b"0", b"-1"], reply)
        return [int(item.value) for item in parse(reply.take()).value]


@pytest.mark.parametrize("seed", range(10))
def test_every_shard_executes_a_prefix_of_the_rounds(seed):
    draw, rig, stopped = Random(seed), Rig(3), set()

    def step():
        worker, shard = draw.choice(list(rig.wires))
        if worker not in stopped and draw.random() < 0.15:
            stopped.add(worker)
            rig.flush(worker, OVER_THE_COPY_LIMIT if draw.random() < 0.1 else b"")
            stopped.remove(worker)
        rig.deliver(worker, shard, draw.randrange(4))
        executed = rig.executed(shard)
        assert executed == rig.flushed[: len(executed)]
        if executed != rig.flushed:
            assert rig.rounds.admitted(2) < rig.rounds.latest()
        rig.rounds.check()

    rig.before_send = lambda *_: [step() for _ in range(draw.choice([0, 0, 10]))]
    for _ in range(100):
        step()
    for wire in rig.wires:
        rig.deliver(*wire)
    assert rig.executed(0) == rig.executed(1) == rig.flushed
    assert rig.rounds.admitted(2) == rig.rounds.latest()


class Killed(Exception):
    pass


def interrupted_rig(padding=b""):
    """Return two workers and two shards, just after worker 0 died while sending a pipeline.

    The pipeline has one RPUSH for each shard, but only the one for shard 0 was sent. `padding` is
    RESP-encoded commands to put at the start of the pipeline.
    """
    rig = Rig(2)

    def kill(worker, shard):
        if (worker, shard) == (0, 1):
            raise Killed

    rig.before_send = kill
    with pytest.raises(Killed):
        rig.flush(0, padding)
    return rig


def test_a_worker_that_stops_in_the_middle_of_a_round_delays_nobody():
    rig = interrupted_rig()
    rig.flush(1)
    rig.deliver(1, 1)
    assert rig.executed(1) == [0, 1]


def test_the_last_round_of_a_dead_worker_is_completed():
    rig = interrupted_rig()
    rig.shards[1].catch_up()
    assert rig.executed(1) == [0]


def test_a_round_that_is_too_large_to_copy_is_awaited_until_its_worker_is_fenced():
    rig = interrupted_rig(OVER_THE_COPY_LIMIT)
    rig.flush(1)
    rig.deliver(1, 1)
    assert rig.executed(1) == []
    rig.shards[1].remove_links(rig.numbers[0, 1])
    rig.shards[1].service()
    assert rig.executed(1) == [1]


def test_a_successor_does_not_hide_a_missing_round_before_the_fence():
    rig = interrupted_rig()
    rig.flush(1)
    WorkerDispatcher(TABLE, len(KEYS)).join(rig.rounds, 0, 2)
    rig.deliver(1, 1)
    rig.shards[1].catch_up()
    assert rig.executed(1) == []
    rig.shards[1].remove_links(rig.numbers[0, 1])
    rig.shards[1].service()
    assert rig.executed(1) == [1]


def test_a_worker_that_the_shard_has_not_heard_of_keeps_its_place():
    rig = Rig(1)
    rig.workers.append(rig.start(1, announced=False))
    rig.flush(1)
    rig.flush(0)
    rig.deliver(0, 0)
    assert rig.executed(0) == []
    rig.announce(1, 0)
    rig.deliver(1, 0)
    assert rig.executed(0) == [0, 1]
