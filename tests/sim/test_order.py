"""A connection's commands take effect in order, whichever shards, workers and locks they use."""

from __future__ import annotations

import itertools
from dataclasses import replace
from functools import partial

import pytest

from tests.serializability.checker import check
from tests.serializability.history import Append, Outcome, Read, Transaction
from tests.sim.sharers import Sharer, calm_world, each_seed, keys_of_all_shards, live, trouble
from tests.sim.test_batching import A, B, C, Connection, D, rest, together
from tests.sim.world import Options
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

KEYS = [key.decode() for key in keys_of_all_shards(5)]
CALM = Options(workers=3, clients=0, deaths=0, hang_ups=0)
WORLDS = {
    "calm": CALM,
    "one worker": replace(CALM, workers=1),
    "stalled": replace(CALM, unread_bytes_max=300),
    "stopped": replace(CALM, stops=10),
    "hang-ups": replace(CALM, hang_ups=10),
    "killed workers": replace(CALM, worker_deaths=4, stops=4),
}


def as_script(calls):
    """Return an EVAL command whose script runs `calls`.

    Only the first call's key is passed in KEYS. Any other keys are undeclared.
    """
    return (
        "EVAL",
        "return {" + ", ".join(f"redis.call{call}" for call in calls) + "}",
        1,
        calls[0][1],
    )


class Appender(Sharer):
    """A client that sends pipelines of RPUSH and LRANGE, and records them in `history`.

    All clients share `history`. `values` yields the values to push. `multi` is the fraction of
    requests that are two-key transactions.
    """

    scripted = 0.0  # the share of multi-key transactions that are scripts

    def __init__(self, world, number, history, values, multi):
        super().__init__(world, world.random.choice(world.workers), number, None, self.note)
        self.number, self.history, self.values, self.multi = number, history, values, multi
        self.quota = 70
        self.open = []  # for each call, the transaction that its reply completes, or None

    def pipeline(self):
        draw = self.world.random
        calls, self.open, self.is_plain = [], [], []
        for index in range(draw.randint(1, 6)):
            keys = draw.sample(KEYS, 2 if draw.random() < self.multi else 1)
            operations = tuple(
                draw.choice([Append(key, next(self.values)), Read(key, ())]) for key in keys
            )
            words = [
                ("RPUSH", *one) if isinstance(one, Append) else ("LRANGE", one.key, 0, -1)
                for one in operations
            ]
            if len(words) > 1 and self.scripted and draw.random() < self.scripted:
                words = [as_script(words)]
                if draw.random() < 0.3:
                    words = [("MULTI",), ("INCR", f"{{{keys[0]}}}n"), *words, ("EXEC",)]
            elif len(words) > 1:
                keyless = draw.choice([[], [], [("SELECT", 0)], [("DBSIZE",)]])
                words = [("MULTI",), *keyless, *words, ("EXEC",)]
            if words[-1] == ("EXEC",):
                self.is_plain.append(words[-2][0] != "EVAL")
            transaction = Transaction(self.number, self.world.clock.now_us, pipelined=index > 0)
            transaction.operations, transaction.outcome = operations, Outcome.UNKNOWN
            self.history.append(transaction)
            calls += words
            self.open += [*[None] * (len(words) - 1), transaction]
        return calls

    def note(self, call, reply):
        if (transaction := self.open.pop(0)) is None:
            return
        replies = parse(reply).value if call[0] in ("EXEC", "EVAL") else [parse(reply)]
        if call[0] == "EXEC":  # without the reply to its leading extra command
            replies = replies[-2:] if self.is_plain.pop(0) else replies[-1].value
        transaction.operations = tuple(
            Read(one.key, tuple(int(item.value) for item in found.value))
            if isinstance(one, Read)
            else one
            for one, found in zip(transaction.operations, replies, strict=True)
        )
        transaction.end, transaction.outcome = self.world.clock.now_us, Outcome.COMMITTED


def anomalies(seed, options, multi=0.25):
    world = calm_world(seed, options)
    history, values = [], itertools.count()
    clients = [Appender(world, number, history, values, multi) for number in range(1, 8)]
    trouble(world, options, clients)
    live(world, clients)
    assert sum(one.outcome is Outcome.COMMITTED for one in history) > 50
    return check(history)


def require_order(seed, options):
    found = anomalies(seed, options)
    assert not found, f"seed {seed}: {found[0]}"


@pytest.mark.parametrize("name", WORLDS)
def test_pipelines_are_strictly_serializable_in_their_order(name):
    each_seed(20, lambda seed: require_order(seed, WORLDS[name]))


@pytest.mark.parametrize("name", ["calm", "one worker", "killed workers"])
def test_scripts_with_undeclared_keys_keep_the_order(name, monkeypatch):
    monkeypatch.setattr(Appender, "scripted", 0.7)
    each_seed(20, lambda seed: require_order(seed, WORLDS[name]))


@pytest.mark.parametrize("name", ["one worker", "killed workers"])
def test_overlapping_batches_keep_the_order(name, monkeypatch):
    monkeypatch.setattr("router.worker.batching.batcher.OVERLAP_COMMANDS_MIN", 1)
    monkeypatch.setattr(Appender, "scripted", 0.3)
    each_seed(10, lambda seed: require_order(seed, WORLDS[name]))


@pytest.mark.parametrize(
    ("declared", "late"), [((A, C), B), ((A, C), D), ((A,), D)], ids=["remote", "home", "parked"]
)
def test_a_script_that_waited_does_not_see_half_of_a_later_pipeline(declared, late):
    world = calm_world(1, CALM)
    script = "return {redis.call('GET', KEYS[1]), redis.call('GET', ARGV[1] .. ARGV[2])}"
    call = "EVAL", script, len(declared), *declared, late[:1], late[1:]
    executor = world.shards[0].executor
    for value in range(3):
        together(world, call)
        ticket = executor.lock_keys({A: True}, None)
        (reader,) = together(world, call)
        Connection(world, 8).send(("SET", A, value), ("SET", B, value))
        rest(world)
        together(world, ("COPY", B, D, "REPLACE"))
        executor.unlock(ticket)
        live(world, [])
        assert [int(item.value or -1) for item in parse(reader.replies).value] == [value, value]


def test_a_shard_that_takes_a_position_does_not_move_a_waiting_script_behind_later_writes():
    """A delayed script sees all or none of a later pipeline, even after `take_position`.

    A shard calls `take_position` before a write that no worker sent, such as one from a client of
    its own port. That puts the write last in the global order of requests. It must not also move a
    script that is already waiting.
    """
    world = calm_world(1, CALM)
    script = "return {redis.call('GET', KEYS[1]), redis.call('GET', ARGV[1] .. ARGV[2])}"
    call = "EVAL", script, 2, A, C, B[:1], B[1:]
    stopped = world.shards[0], world.shards[2]
    for value in range(3):
        together(world, call)
        for shard in stopped:
            shard.stop(world.clock.now_us + 20_000)
        reader = Connection(world, 1).send(call)
        writer = Connection(world, 8)
        world.clock.after(1000, partial(writer.send, ("SET", A, value), ("SET", B, value)))
        for shard in stopped:
            world.clock.after(2000, shard.executor.take_position)
        live(world, [])
        first, second = parse(reader.replies).value
        assert first.value == second.value


def test_a_consumer_finds_the_job_that_was_stored_before_it_was_queued():
    world = calm_world(1, CALM)
    job = b"{%b}job" % A
    executor = world.shards[0].executor
    ticket = executor.lock_keys({A: True}, None)  # as a slow EXEC does
    consumer = Connection(world, 1).send(("BLPOP", B, 0), ("HGET", job, "f"))
    rest(world)
    Connection(world, 2).send(("INCR", A), ("HSET", job, "f", "v"), ("LPUSH", B, job))
    rest(world)
    executor.unlock(ticket)
    live(world, [])
    assert consumer.replies.endswith(b"%b\r\n$1\r\nv\r\n" % job)


def test_the_checker_finds_shards_that_ignore_the_order(monkeypatch):
    monkeypatch.setattr("tests.sim.world.SimShard.join_order", lambda _: None)
    assert all(anomalies(seed, CALM, multi=0) for seed in range(3))


@pytest.mark.slow
def test_a_thousand_seeds(monkeypatch):
    cases = itertools.product(WORLDS.values(), (False, True), (0.0, 0.5))
    for seed, (options, logged, scripted) in zip(range(1000), itertools.cycle(cases)):
        monkeypatch.setattr(Appender, "scripted", scripted)
        require_order(seed, replace(options, logged=logged))
