"""Compares a shard that is defragmented between commands with one that is not."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from random import Random

import pytest

from persistence.snapshot.snapshot import Snapshot
from shards.keyspace.defrag import DefragPass
from shards.keyspace.zone import Zone
from tests.support.shard import Shard, Word
from tests.support.snapshots import digest, load

pytestmark = pytest.mark.long


def write(rng: Random) -> list[Word]:
    key, other = (f"{{{rng.randrange(4)}}}" + "k" * rng.randrange(300) for _ in range(2))
    value = rng.choice([b"%d" % rng.randrange(99), rng.randbytes(rng.choice([5, 60, 900]))])
    if rng.random() < 0.003:
        return rng.choice([["FLUSHDB"], ["SWAPDB", 0, 1]])
    commands: list[list[Word]] = [
        *([name, key, value] for name in ("SET", "APPEND", "RPUSH", "SADD")),
        *([name, key, rng.randrange(9), value] for name in ("HSET", "ZADD")),
        ["HSETEX", key, "EX", 1000, "FIELDS", 1, "f", value],
        ["SET", key, value, "EX", 1000],
        ["XADD", key, "*", "f", value],
        ["JSON.SET", key, "$", '{"a":[1,"%s"]}' % ("x" * len(value))],
        ["BF.ADD", key, value],
        ["EXPIRE", key, 1000],
        ["RENAME", key, other],
        ["DEL", key, other],
    ]
    return rng.choice(commands)


def endless_steps(shard: Shard, moved: list[int], *, has_zone: bool) -> Iterator[bool]:
    while True:
        zone = Zone(0, is_everything=True) if has_zone else None
        while zone and zone.prepare():
            pass
        defrag = DefragPass(shard.keyspace, force=True, zone=zone)
        yield from iter(defrag.step, False)
        moved.append(defrag.moved)
        shard.keyspace.check()
        if zone:
            zone.check()


@pytest.mark.parametrize("has_zone", [False, True])
@pytest.mark.parametrize("seed", range(2))
def test_commands_and_snapshots_are_unaffected(seed: int, has_zone: bool) -> None:
    rng, shard, model = Random(seed), Shard(), Shard()
    shard.keyspace.tune(incremental_min=8, step=1, inline_bytes_max=1000)
    moved: list[int] = []
    steps = endless_steps(shard, moved, has_zone=has_zone)

    def run(count: int) -> None:
        for _ in range(count):
            command = write(rng)
            assert shard.call(*command) == model.call(*command)
            next(steps)

    for _ in range(3):
        run(500)
        pieces: list[bytes] = []
        expected = digest(model)
        snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
        run(200)
        assert snapshot.step(0)
        assert digest(load(b"".join(pieces))) == expected
        assert digest(shard) == digest(model)
    assert sum(moved) > 1000


@pytest.mark.parametrize("command", ["HSET", "SADD"])
@pytest.mark.parametrize(("members", "moves"), [(150, True), (250, False)])
def test_the_members_of_a_moderate_hash_or_set_move(command, members, moves):
    shard = Shard()
    for number in range(members):
        shard.call(command, "key", b"%300d" % number, *["value"] * (command == "HSET"))
    scan = command[0] + "SCAN", "key", 0, "COUNT", 1000
    before = shard.call(*scan)
    defrag = DefragPass(shard.keyspace, force=True)
    while defrag.step():
        pass
    shard.keyspace.check()
    assert (defrag.moved > members, shard.call(*scan)) == (moves, before)


def test_a_large_sorted_set_moves_in_steps_while_it_changes():
    rng, shard, model = Random(0), Shard(), Shard()

    def change(count):
        for _ in range(count):
            member = b"%d" % rng.randrange(20_000) * rng.choice([1, 1, 1, 80])
            command = rng.choice([("ZADD", "key", rng.random(), member), ("ZREM", "key", member)])
            assert shard.call(*command) == model.call(*command)

    change(30_000)
    defrag, moved = DefragPass(shard.keyspace, force=True), [0]
    while defrag.step():
        moved.append(defrag.moved)
        change(20)
    shard.keyspace.check()
    assert digest(shard) == digest(model)
    assert moved[-1] > 3000
    assert max(after - before for before, after in pairwise(moved)) < 600
