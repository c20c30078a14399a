"""Tests that a cross-shard EXEC takes effect exactly once, even if the server retries it.

A retry must not make the EXEC fail. The tests cause two kinds of retry:

- Locking is retried if it conflicts with another worker's locks.
- The whole EXEC is rolled back and retried if a SORT BY in it turns out to need more keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.sim.sharers import Call, Sharer, keys_of_all_shards, live
from tests.sim.world import SHARDS, Options, World, seeds
from tests.support.resp_client import parse
from tests.support.slots import SLOTS, slot

pytestmark = pytest.mark.long

CALM = Options(clients=0, deaths=0, hang_ups=0)
KEYS = keys_of_all_shards(4)


class Chains(Sharer):
    """A client whose pipelines consist of whole transactions.

    The test must set `chain` to a function that returns the commands of the next pipeline.
    """

    chain: Callable[[], list[Call]]

    def pipeline(self) -> list[Call]:
        return self.chain()


def send_chains(
    world: World, chain: Callable[[], list[Call]], heard: Callable[[Call, bytes], None]
) -> None:
    """Run eight clients until they have all finished sending transactions.

    `chain()` returns the commands of the next transaction. `heard` is called with each command and
    its reply.
    """
    clients = []
    for number in range(1, 9):
        client = Chains(world, world.random.choice(world.workers), number, int, heard)  # type: ignore[arg-type]
        client.chain = chain
        clients.append(client)
    live(world, clients)


class Counters:
    """Generates MULTI blocks that each increment two counters and run a SORT.

    The SORT's BY and GET patterns read undeclared keys on all shards.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.done: Counter[bytes] = Counter()
        self.under_way: list[bytes] = []
        self.looked = 0

    def chain(self) -> list[Call]:
        first, second = self.world.random.sample(KEYS, 2)
        weight = b"w" + self.world.random.choice(KEYS)
        return [
            ("MULTI",),
            ("INCR", first),
            ("SORT", b"list of " + first, "BY", "w*", "GET", "w*"),
            ("SET", weight, self.world.random.randrange(9)),
            ("INCR", second),
            ("EXEC",),
        ]

    def heard(self, call: Call, reply: bytes) -> None:
        assert not reply.startswith(b"-"), (call, reply)
        if call[0] == "INCR":
            assert isinstance(call[1], bytes)
            self.under_way.append(call[1])
        elif call[0] == "EXEC":
            self.done.update(self.under_way)
            self.under_way.clear()
            self.looked += len(parse(reply).value[1].value)


def world_of(seed: int, options: Options) -> World:
    world = World(seed, options)
    for key in KEYS:
        name = b"list of " + key
        shard = world.shards[slot(name) * SHARDS // SLOTS]
        shard.executor.runner.context.database = 0
        shard.run(["RPUSH", name, *KEYS])
    return world


@pytest.mark.parametrize("options", [CALM, replace(CALM, workers=1)], ids=["two", "one"])
def test_one_that_finds_out_what_it_needs_happens_once(options: Options) -> None:
    for seed in seeds(8):
        world = world_of(seed, options)
        clients = []
        for number in range(1, 7):
            # Each client has its own Counters, so that their queued INCRs are not mixed up.
            counters = Counters(world)
            client = Chains(world, world.random.choice(world.workers), number, int, counters.heard)  # type: ignore[arg-type]
            client.chain = counters.chain
            clients.append((client, counters))
        live(world, [client for client, _ in clients])
        done = sum((counters.done for _, counters in clients), Counter[bytes]())
        assert done.total() >= 80
        assert sum(counters.looked for _, counters in clients) > 100
        for key in KEYS:
            shard = world.shards[slot(key) * SHARDS // SLOTS]
            assert shard.run(["GET", key]) == b"$%d\r\n%d\r\n" % (len(str(done[key])), done[key])


def test_watches_end_with_the_exec_and_not_with_locks_that_were_refused() -> None:
    """An EXEC that must retry locking its keys succeeds if no watched key has changed.

    Regression: the failed attempt to lock also cleared the WATCH state, so the retry replied nil.
    """
    nulls = 0

    def heard(call: Call, reply: bytes) -> None:
        nonlocal nulls
        assert not reply.startswith(b"-"), (call, reply)
        nulls += reply == b"*-1\r\n"

    for seed in seeds(10):
        world = World(seed, CALM)

        def chain(world: World = world) -> list[Call]:
            first, second = world.random.sample(KEYS, 2)
            watch: Call = ("WATCH", b"never set " + first, b"never set " + second)
            return [watch, ("MULTI",), ("INCR", first), ("INCR", second), ("EXEC",)]

        send_chains(world, chain, heard)
    assert nulls == 0


def test_its_script_does_not_wait_for_those_that_wait_for_its_locks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A script in an EXEC must not wait for a free Lua interpreter, because that could deadlock.

    All of the worker's interpreters may be running scripts that wait for the EXEC's locks.
    """
    monkeypatch.setattr("router.worker.scripts.scripts.INTERPRETERS_MAX", 1)
    by_chance = "redis.call('RANDOMKEY') return redis.call('INCR', KEYS[1])"
    done: Counter[bytes] = Counter()

    def heard(call: Call, reply: bytes) -> None:
        assert not reply.startswith(b"-"), (call, reply)
        done[reply[:1]] += 1

    for seed in seeds(4):
        world = World(seed, replace(CALM))

        def chain(world: World = world) -> list[Call]:
            script: Call = ("EVAL", by_chance, 2, *world.random.sample(KEYS, 2))
            return world.random.choice([[script], [("MULTI",), script, ("EXEC",)]])

        send_chains(world, chain, heard)
    assert min(done[b":"], done[b"*"]) > 100
