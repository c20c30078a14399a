"""A replica exposes the primary's writes only in order, and only as whole transactions.

This holds both for the clients that read from it, and for its own replicas.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from tests.sim.replica import CALM, Follower
from tests.sim.router import MovingWorld
from tests.sim.sharers import Call, Sharer, each_seed, keys_of_all_shards
from tests.sim.world import World
from tests.support.resp_client import encode, parse
from tests.support.slots import slot

pytestmark = pytest.mark.long

DATA, COPY, READY = KEYS = keys_of_all_shards(3)
VERSIONS = 40
dependent = pytest.mark.parametrize("renames", [False, True], ids=["plain", "dependent"])


def stream_of(renames: bool) -> bytes:
    """Return a replication stream that sets the keys DATA and COPY to 1, then 2, and so on.

    Each step is a transaction that sets both keys, followed by an INCR of the key READY. With
    `renames`, the transaction writes COPY by renaming DATA, which is on another shard.
    """
    commands: list[Call] = []
    for version in range(1, VERSIONS + 1):
        copy: list[Call] = [("SET", COPY, version)]
        if renames:
            copy = [("SET", DATA, version), ("RENAME", DATA, COPY)]
        commands += [("MULTI",), *copy, ("SET", DATA, version), ("EXEC",), ("INCR", READY)]
    return b"".join(encode(*command) for command in commands)


def versions_in(world: World) -> list[int]:
    keyspaces = (world.shards[world.owners[slot(key)]].keyspace for key in KEYS)
    return [int(one.read_string(0, key) or 0) for one, key in zip(keyspaces, KEYS, strict=True)]


def read_beside(world: World, renames: bool) -> None:
    seen = set()

    def heard(call: Call, reply: bytes) -> None:
        data, copy, ready = (int(node.value or 0) for node in parse(reply).value)
        assert data == copy
        assert data - ready in (0, 1)
        seen.add(data)

    for number in range(1, 4):
        Sharer(world, world.workers[0], number, lambda: ("MGET", *KEYS), heard).pipeline_max = 1
    follower = Follower(world, stream_of(renames)).finish()
    assert follower.error is None
    assert versions_in(world) == [VERSIONS] * 3
    assert bool(follower.status.dependent_rounds) <= renames
    assert len(seen) > 1


@dependent
def test_a_reader_never_sees_a_flag_without_its_data(renames: bool) -> None:
    each_seed(20, lambda seed: read_beside(World(seed, CALM), renames))


@pytest.mark.parametrize("logged", [False, True], ids=["one-phase", "locked"])
def test_a_script_with_undeclared_keys_never_sees_half_a_round(logged: bool) -> None:
    script = "return {redis.call('GET', KEYS[1]), redis.call('GET', ARGV[1])}"
    seen = set()

    def heard(call: Call, reply: bytes) -> None:
        data, copy = (node.value for node in parse(reply).value)
        assert data == copy
        seen.add(data)

    def run(seed: int) -> None:
        world = World(seed, replace(CALM, logged=logged, may_order_events=False))
        # Each script is new, so the worker cannot predict its keys.
        texts = (f"{script} -- {number}" for number in count())

        def read() -> Call:
            return "EVAL_RO", next(texts), 1, DATA, COPY

        for number in range(1, 3):
            reader = Sharer(world, world.workers[0], number, read, heard)
            reader.pipeline_max, reader.quota = 1, 150
        assert Follower(world, stream_of(False), 60).finish().error is None

    each_seed(10, run)
    assert len(seen) > 2


@pytest.mark.parametrize("logged", [False, True], ids=["one-phase", "locked"])
def test_a_round_locks_shards_only_for_the_aof(logged: bool) -> None:
    world = World(1, replace(CALM, logged=logged, may_order_events=False))
    Follower(world, stream_of(False))
    locked = False
    while world.clock.step():
        if min(versions_in(world)) > VERSIONS // 2:  # a command's first use always locks
            locked |= any(shard.executor.transactions for shard in world.shards)
    assert versions_in(world) == [VERSIONS] * 3
    assert locked == logged


@dependent
def test_rounds_follow_slots_that_move(renames: bool, tmp_path: Path) -> None:
    options = replace(CALM, span_us=20_000)
    each_seed(12, lambda seed: read_beside(MovingWorld(seed, options, tmp_path, 3), renames))


@dependent
def test_only_committed_transactions_are_forwarded(renames: bool) -> None:
    def run(seed: int) -> None:
        world = World(seed, CALM)
        stream = stream_of(renames)
        follower = Follower(world, stream[: world.random.randrange(500, len(stream))])
        forwarded = bytearray()

        def forward(data: bytes) -> None:
            forwarded.extend(data)
            assert stream.startswith(forwarded)
            counts = [forwarded.count(name) for name in (b"MULTI", b"EXEC", b"INCR")]
            assert versions_in(world) == counts

        follower.history.on_append = forward
        follower.finish()
        forward(b"")  # the incomplete rest has not run
        assert follower.history.offset == len(forwarded) > 0

    each_seed(20, run)


@dependent
def test_a_dead_replicator_leaves_no_half_round(renames: bool) -> None:
    def run(seed: int) -> None:
        world = World(seed, replace(CALM, workers=1, worker_deaths=1, span_us=8000))
        follower = Follower(world, stream_of(renames)).finish()
        data, copy, ready = versions_in(world)
        assert data == copy >= b"".join(follower.forwarded).count(b"EXEC")
        assert data - ready in (0, 1)

    each_seed(40, run)
