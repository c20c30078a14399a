"""Transactions take effect completely or not at all, even if workers crash between their steps.

Clients move elements between lists and sets on all shards. However many workers crash, each element
must end up in exactly one place. If shards crash too, an element may be lost but never duplicated.

Some runs also suspend processes, disconnect clients, or lower the server's limits so far that its
internal queues fill up.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from tests.sim.faults import BabblingNetwork
from tests.sim.sharers import (
    Call,
    Sharer,
    calm_world,
    each_seed,
    keys_of_all_shards,
    live,
    trouble,
)
from tests.sim.world import Options, World, seeds
from tests.support.resp_client import parse

pytestmark = pytest.mark.long

DEADLY = Options(clients=0, deaths=0, hang_ups=0, worker_deaths=6, span_us=40_000)
# Regression for NARROW and TIGHT: keys stayed locked forever if a queue was full, or if a value
# exceeded the size limit for client arguments.
NARROW = replace(
    DEADLY, unread_bytes_max=200, shard_bytes_max=300, transactions_max=2, batch_bytes_kept_max=0
)
TIGHT = replace(NARROW, worker_deaths=0, bulk_bytes_max=90_010)
"""The large value just fits the size limit for arguments, but its serialized form does not."""
STOPPING = replace(NARROW, worker_deaths=3, stops=12, hang_ups=6)
MORTAL = replace(STOPPING, deaths=3)
ELEMENTS = 30


class Rings:
    """A workload that moves elements between lists and sets on all shards, and renames strings."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.lists = keys_of_all_shards(4)
        self.sets = [b"set of {" + key + b"}" for key in self.lists]
        self.values = [b"value of {" + key + b"}" for key in self.lists]
        self.calls: list[Call] = [
            *(("RPUSH", self.lists[n % 4], n) for n in range(ELEMENTS)),
            *(("SADD", self.sets[n % 4], n) for n in range(ELEMENTS)),
            ("SET", self.values[0], "one"),
            ("SET", self.values[1], "two" * 30_000),
        ]
        self.refused = 0

    def fill(self) -> None:
        calls = list(self.calls)
        loader = Sharer(self.world, self.world.workers[0], 90, lambda: calls.pop(), self.heard)
        loader.quota = len(calls)
        while self.world.clock.step() and (loader.quota or loader.waiting):
            pass
        assert not loader.unknown

    def choose(self) -> Call:
        chance = self.world.random
        first, second = chance.sample(range(4), 2)
        calls: list[Call] = [
            ("LMOVE", self.lists[first], self.lists[second], "LEFT", "RIGHT"),
            ("RPOPLPUSH", self.lists[first], self.lists[second]),
            ("SMOVE", self.sets[first], self.sets[second], chance.randrange(ELEMENTS)),
            ("RENAMENX", self.values[first], self.values[second]),
            ("LLEN", self.lists[first]),
            ("SUNION", *self.sets),
            ("EXISTS", *self.values),
        ]
        return chance.choice(calls)

    def heard(self, call: Call, reply: bytes) -> None:
        if call[0] == "SUNION":
            found = parse(reply).value
            # Moves are atomic, so a command that reads all the sets sees every member.
            assert len(found) == ELEMENTS or self.world.deaths, (call, len(found))
        if reply.startswith(b"-LOADING") and self.world.deaths:
            return
        assert not reply.startswith(b"-") or reply == b"-ERR no such key\r\n", (call, reply)

    def check(self) -> None:
        elements: Counter[bytes] = Counter()
        members: Counter[bytes] = Counter()
        values = []
        for shard in self.world.shards:
            shard.keyspace.check()
            context = shard.executor.runner.context
            context.database = 0
            for key in shard.keyspace.keys(0):
                reply = shard.run(["LRANGE", key, 0, -1] if key in self.lists else ["TYPE", key])
                if key in self.lists:
                    elements.update(item.value for item in parse(reply).value)
                elif key in self.sets:
                    found = parse(shard.run(["SMEMBERS", key])).value
                    members.update(item.value for item in found)
                else:
                    values.append(parse(shard.run(["GET", key])).value)
        expected = Counter({b"%d" % n: 1 for n in range(ELEMENTS)})
        if self.world.deaths:
            assert elements <= expected, "an element is in two places"
            assert members <= expected, "a member is in two places"
            return
        assert elements == expected
        assert members == expected
        assert sorted(map(len, values)) == [3, 90_000]


def world_of(seed: int, options: Options, *, whole: bool = True) -> World:
    world = calm_world(seed, options)
    rings = Rings(world)
    rings.fill()
    if isinstance(world.network, BabblingNetwork):
        world.network.babbles = True
    sharers = [
        Sharer(world, world.random.choice(world.workers), number, rings.choose, rings.heard)
        for number in range(1, 9)
    ]
    trouble(world, options, sharers)
    live(world, sharers)
    if whole:
        rings.check()
    return world


@pytest.mark.parametrize(
    ("options", "count"),
    [
        pytest.param(replace(DEADLY, worker_deaths=0), 20, id="calm"),
        pytest.param(NARROW, 40, id="narrow"),
        pytest.param(TIGHT, 15, id="tight"),
        pytest.param(STOPPING, 30, id="stopping"),
        pytest.param(MORTAL, 30, id="mortal"),
    ],
)
def test_a_transaction_is_whole_or_absent(options: Options, count: int) -> None:
    each_seed(count, lambda seed: world_of(seed, options))


def test_deaths_come_between_the_hops() -> None:
    """Transactions stay atomic when workers crash.

    The test also checks that recovery had to commit some interrupted transactions and abort others.
    """
    worlds = [world_of(seed, DEADLY) for seed in range(40)]
    assert sum(world.workers_lost for world in worlds) == 40 * DEADLY.worker_deaths
    completed = sum(world.completed for world in worlds)
    settled = sum(world.settled for world in worlds)
    assert completed >= 5
    assert settled - completed >= 5


class BabblingWorld(World):
    network_type = BabblingNetwork
    babbling = True


def test_a_shard_that_babbles_is_left_and_nothing_stays_locked_there(monkeypatch: Any) -> None:
    monkeypatch.setattr("tests.sim.sharers.World", BabblingWorld)
    monkeypatch.setattr(Rings, "heard", lambda *_: None)
    faults = 0
    for seed in seeds(25):
        world = world_of(seed, replace(DEADLY, worker_deaths=0), whole=False)
        faults += world.network.faults
    assert faults > 10


@pytest.mark.slow
def test_a_thousand_seeds() -> None:
    for seed in range(1000):
        for options in (DEADLY, NARROW, STOPPING, MORTAL):
            try:
                world_of(seed, options)
            except AssertionError as error:
                raise AssertionError(f"seed {seed}, {options}") from error


@pytest.mark.extended
@pytest.mark.parametrize("broken", ["verdict", "journal"])
def test_recovery_that_forgets_a_commit_is_noticed(broken: str, monkeypatch: Any) -> None:
    """Negative control: the checks must notice if recovery skips a dead worker's commits.

    That leaves transactions half applied.
    """

    def drop_all(reports: list[dict[int, bool]]) -> tuple[list[int], list[int]]:
        return [], sorted({id for report in reports for id in report})

    if broken == "verdict":
        monkeypatch.setattr("tests.sim.world.verdict", drop_all)
        monkeypatch.setattr("tests.sim.world.JOURNAL_BYTES", 256)  # no commit fits
    else:
        monkeypatch.setattr("tests.sim.world.World.adopt", lambda *_: None)
    found = 0
    for seed in range(60):
        try:
            world_of(seed, DEADLY)
        except AssertionError:
            found += 1
        if found == 3:
            return
    pytest.fail(f"only {found} of 60 seeds have noticed")
