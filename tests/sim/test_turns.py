"""Tests that clients blocked on several shards are not woken needlessly, and delay nobody.

When a key gets data, its shard reserves the key for one blocked client and wakes that client's
worker. The tests count these wake-ups, called "turns", because each one costs a cross-shard
transaction.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from tests.sim.sharers import Call, Sharer, keys_of_all_shards, live
from tests.sim.test_waiting import CALM
from tests.sim.world import World

CLIENTS = 10
LATER_US = 30_000  # by this time, all clients have blocked


class Line:
    """A simulated server for testing how blocked clients are woken. Its clients do not pipeline.

    `heard` lists (time, command, reply) for every reply. `turns` counts how often a blocked client
    was woken.
    """

    def __init__(self, workers: int) -> None:
        self.world = World(1, replace(CALM, workers=workers))
        self.heard: list[tuple[int, Call, bytes]] = []  # time, call, reply
        self.turns = 0
        for worker in self.world.workers:
            self.count_turns(worker.host)

    def count_turns(self, host: Any) -> None:
        claimed = host.claimed

        def count(shard: int, id: int) -> None:
            self.turns += 1
            claimed(shard, id)

        host.claimed = count

    def client(self, worker: int, number: int, *calls: Call) -> Sharer:
        left = list(calls)

        def note(call: Call, reply: bytes) -> None:
            assert not reply.startswith(b"-"), (call, reply)
            self.heard.append((self.world.clock.now_us, call, reply))

        client = Sharer(self.world, self.world.workers[worker], number, lambda: left.pop(0), note)
        client.quota, client.pipeline_max = len(calls), 1
        return client

    def live(self, waiting: list[Sharer], *calls: Call) -> None:
        """Let the `waiting` clients block, then send `calls` from a new client.

        Run the simulation to its end, and assert that every client got its replies.
        """
        later: list[Sharer] = []
        last = len(self.world.workers) - 1
        self.world.clock.after(LATER_US, lambda: later.append(self.client(last, 99, *calls)))
        live(self.world, waiting)
        assert not later[0].waiting
        assert not later[0].quota


@pytest.mark.parametrize("workers", [1, 2])
def test_of_a_group_one_has_a_turn_for_each_entry(workers: int) -> None:
    """Each XADD wakes only one of a consumer group's blocked clients.

    Regression: it woke all of them, and the writing client had to wait until all had run.
    """
    line = Line(workers)
    streams = keys_of_all_shards(2)
    groups: list[Call] = [("XGROUP", "CREATE", key, "g", "$", "MKSTREAM") for key in streams]
    live(line.world, [line.client(0, 98, *groups)])
    rest = "BLOCK", 0, "STREAMS", *streams, ">", ">"
    waiting = [
        line.client(0, number, ("XREADGROUP", "GROUP", "g", f"c{number}", "COUNT", 1, *rest))
        for number in range(1, CLIENTS + 1)
    ]
    adds: list[Call] = [("XADD", streams[0], "*", "f", n) for n in range(CLIENTS)]
    line.live(waiting, *adds)
    assert line.turns == CLIENTS


def test_nobody_waits_for_those_who_only_read() -> None:
    """A writer does not wait for the XREADs that it wakes, even if their worker is stalled.

    Regression: woken XREADs kept their streams locked until their worker had completed them.
    """
    line = Line(2)
    streams = keys_of_all_shards(2)
    read: Call = ("XREAD", "BLOCK", 0, "STREAMS", *streams, "$", "$")
    waiting = [line.client(0, number, read) for number in range(1, CLIENTS + 1)]
    until_us = 10 * LATER_US
    line.world.clock.after(LATER_US, lambda: line.world.workers[0].stop(until_us))
    line.live(waiting, ("XADD", streams[0], "*", "f", 1), ("XADD", streams[0], "*", "f", 2))
    added = [when for when, call, _ in line.heard if call[0] == "XADD"]
    assert len(added) == 2
    assert max(added) < until_us
    assert len(line.heard) == 2 + CLIENTS


def test_who_has_to_wait_for_locks_keeps_its_turn() -> None:
    """A blocked client that is woken stays first in line, even if it must wait for locks.

    Regression: the server woke the next client instead, which ran into the same locks, and so on.
    """
    line = Line(1)
    lists = keys_of_all_shards(2)
    take: Call = ("BLPOP", *lists, 0)
    rounds = 4
    waiting = [line.client(0, number, *[take] * rounds) for number in range(1, CLIENTS + 1)]
    count = CLIENTS * rounds
    line.live(waiting, *[("RPUSH", lists[n % 2], n) for n in range(count)])
    assert len(line.heard) == 2 * count
    assert line.turns <= 2 * count
