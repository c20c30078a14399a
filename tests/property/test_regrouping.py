"""Compares a keyspace with a model while `key-group` rules change and keys are being written.

Such a rule keeps keys with a common prefix in one slot, so changing it moves keys between slots.
"""

from __future__ import annotations

from random import Random

import pytest

from persistence.snapshot.snapshot import Snapshot
from protocol.regrouping import begin_relinking, change_groups, end_relinking, generation
from protocol.settings.key_groups import NO_GROUPS, KeyGroups, Rule
from protocol.slots import key_slot
from shards.keyspace.eviction import Evictor
from shards.keyspace.keyspace import Keyspace
from shards.keyspace.relinking import Relinker
from tests.support.key_groups import random_groups
from tests.support.resp_client import parse
from tests.support.shard import Shard, run
from tests.support.snapshots import digest, load
from tests.support.soak import scaled

KEYS = [
    pattern % (n % 5, n)
    for pattern in (b"q:%d:%d", b"q.%d.%d", b"user_%d_%d", b"q:{%d}:%d", b"plain%d-%d")
    for n in range(40)
] + [b"", b"q"]


@pytest.fixture(autouse=True)
def no_rules_afterwards():
    yield
    end_relinking()
    change_groups(NO_GROUPS, 0)


class Regrouped:
    """A keyspace whose `key-group` rules keep changing, with a dict model to compare it with.

    A change moves keys to their new slots in steps, and random operations run between the steps.
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.keyspace = Keyspace(2)
        self.keyspace.tune(incremental_min=8, step=1)
        self.keyspace.now_ms = 1
        self.model: list[dict[bytes, tuple[bytes, int]]] = [{}, {}]
        self.relinker: Relinker | None = None

    def step(self) -> None:
        if self.relinker is None:
            begin_relinking(random_groups(self.random), generation() + 1)
            self.relinker = Relinker(self.keyspace)
        elif self.relinker.step(0):
            self.relinker = None
            end_relinking()
            self.check()

    def operate(self) -> None:
        chance, keyspace = self.random, self.keyspace
        database, key, other = chance.randrange(2), *chance.sample(KEYS, 2)
        model = self.model[database]
        expire_ms = chance.choice([-1, -1, keyspace.now_ms + chance.randrange(20)])
        assert keyspace.read_string(database, other) == model.get(other, (None,))[0]
        match chance.randrange(9), key in model:
            case 0, exists:
                assert keyspace.delete(database, key) == exists
                model.pop(key, None)
            case 1, True:
                keyspace.rename(database, key, other)
                model[other] = model.pop(key)
            case 2, True:
                keyspace.set_expire(database, key, expire_ms)
                model[key] = model[key][0], expire_ms
            case 3, True:
                keyspace.append(database, key, b"x" * 40)
                model[key] = model[key][0] + b"x" * 40, model[key][1]
            case 4, True:
                keyspace.move(database, key, 1 - database)
                self.model[1 - database][key] = model.pop(key)
            case 5, True:
                self.pass_time()
            case _:
                model[key] = chance.randbytes(chance.randrange(60)), expire_ms
                keyspace.set_string(database, key, *model[key])

    def pass_time(self) -> None:
        now = self.keyspace.now_ms = self.keyspace.now_ms + 1
        self.model = [{k: v for k, v in m.items() if not 0 <= v[1] < now} for m in self.model]
        match self.random.randrange(40):
            case 0:
                self.keyspace.flush(0)
                self.model[0].clear()
            case 1 | 2 | 3:
                self.keyspace.swap(0, 1)
                self.model.reverse()
            case choice if choice % 2:
                self.keyspace.active_expire(0, 1)

    def check(self) -> None:
        self.keyspace.check()
        for database, model in enumerate(self.model):
            assert sorted(self.keyspace.keys(database)) == sorted(model)


@pytest.mark.parametrize("seed", range(scaled(4, 100)))
def test_the_keyspace_matches_a_model_at_every_step(seed: int) -> None:
    world = Regrouped(seed)
    for turn in range(4000):
        world.operate()
        if turn > 300:
            world.step()
        if turn % 100 == 0:
            world.check()
    assert generation() > 3


def filled() -> Shard:
    shard = Shard()
    for key in KEYS:
        shard.call("SET", key, key, "EX", 1000)
    return shard


def begin(shard: Shard, groups: KeyGroups) -> Relinker:
    begin_relinking(groups, generation() + 1)
    return Relinker(shard.keyspace)


def scan(shard: Shard, cursor: int, count: int) -> tuple[int, list[bytes]]:
    cursor, keys = parse(shard.call("SCAN", cursor, "COUNT", count)).value
    return int(cursor.value), [key.value for key in keys.value]


@pytest.mark.parametrize("seed", range(scaled(4, 100)))
def test_a_scan_is_complete_whenever_it_begins(seed: int) -> None:
    chance, shard, relinker = Random(seed), filled(), None
    scans: list[tuple[int, set[bytes]]] = []
    while generation() < 6 or relinker or scans:
        if relinker is None and generation() < 6 and chance.random() < 0.1:
            relinker = begin(shard, random_groups(chance))
        if relinker and any(relinker.step(0) for _ in range(chance.randrange(20))):
            relinker = end_relinking()
        if generation() < 6 and chance.random() < 0.2:
            scans.append((0, set()))
        pages = [(*scan(shard, cursor, chance.randint(1, 30)), seen) for cursor, seen in scans]
        scans = [(cursor, seen | {*keys}) for cursor, keys, seen in pages if cursor]
        assert all(seen | {*keys} == {*KEYS} for cursor, keys, seen in pages if not cursor)


def test_a_scan_makes_no_needless_pass() -> None:
    shard = filled()
    relinker = begin(shard, KeyGroups.of([Rule(b"q", tag=b"a")]))
    assert scan(shard, 0, 1000)[0] == 0
    assert relinker.step(10**6)
    end_relinking()
    cursor, found = scan(shard, 0, 7)
    while cursor:
        cursor, keys = scan(shard, cursor, 7)
        found += keys
    assert sorted(found) == sorted(KEYS)


@pytest.mark.parametrize("seed", range(scaled(10, 200)))
def test_a_snapshot_is_its_cut_whether_it_begins_before_or_during_a_change(seed: int) -> None:
    chance, shard, pieces = Random(seed), filled(), []
    relinker = begin(shard, random_groups(chance)) if seed % 2 else None
    for _ in range(chance.randrange(100) if relinker else 0):
        relinker.step(0)
    wanted = digest(shard)
    snapshot = Snapshot(shard.keyspace, pieces.append)
    while not snapshot.step(1):
        relinker = relinker or begin(shard, random_groups(chance))
        relinker.step(0)
        for key in chance.sample(KEYS, 20):
            for command in chance.choices([("DEL", key), ("SET", key, "new")], k=2):
                shard.call(*command)
    snapshot.close()
    assert digest(load(b"".join(pieces))) == wanted
    assert relinker is None or relinker.step(10**6)
    end_relinking()
    shard.keyspace.check()


def test_eviction_takes_keys_from_either_slot() -> None:
    shard = filled()
    evictor = Evictor(shard.keyspace)
    evictor.configure(b"volatile-lru", 5)
    relinker = begin(shard, KeyGroups.of([Rule(b"q", tag=b"a")]))
    for left in reversed(range(len(KEYS))):
        relinker.step(0)
        assert evictor.evict()
        assert shard.keyspace.size(0) == left
    shard.keyspace.check()


def test_a_command_with_an_outdated_slot_finds_and_creates_keys_in_the_right_one() -> None:
    shard = filled()
    routed = run([["APPEND", "q:0:0", "!"], ["SET", "q:new", 1]])
    assert begin(shard, KeyGroups.of([Rule(b"q", tag=b"a")])).step(10**6)
    end_relinking()
    shard.send(routed)
    shard.parts()
    assert shard.keyspace.read_string(0, b"q:0:0") == b"q:0:0!"
    assert b"q:new" in shard.keyspace.slot_keys(0, key_slot(b"a"), len(KEYS))
    shard.keyspace.check()
