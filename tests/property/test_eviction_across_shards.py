"""Several shards under one memory limit evict the keys that a single keyspace would.

The shards and their shared memory are all in this process, and they run in a seeded order.
"""

import random

import pytest

from actors.ipc.eviction_board import EvictionBoard
from actors.ipc.page import SharedPage
from actors.ipc.pressure import PRESSURE, Level
from shards.execution.state.memory_limit import MemoryLimit
from shards.keyspace.keyspace import Keyspace
from tests.support.patience import until

pytestmark = pytest.mark.long

MIB = 1 << 20
VALUE = b"v" * 1000
START_MS = 1_700_000_000_000


class Shards:
    def __init__(self, count, policy, room, seed=0):
        self.page, self.board = SharedPage(1, count), EvictionBoard()
        self.random = random.Random(seed)
        self.keyspaces = [Keyspace(1, b"0" * 16, seed + index) for index in range(count)]
        self.limits = [MemoryLimit(keyspace) for keyspace in self.keyspaces]
        self.running = list(range(count))
        self.set_time(START_MS)
        for index, limit in enumerate(self.limits):
            self.keyspaces[index].lfu = policy.endswith(b"lfu")
            self.keyspaces[index].keep_indexes()
            limit.join(self.page, self.board, index)
            limit.loaded()
        self.maximum = self.used() + room
        for limit in self.limits:
            limit.configure(self.maximum, policy, 5, 100)

    def set_time(self, now_ms):
        for keyspace in self.keyspaces:
            keyspace.now_ms = now_ms

    def used(self):
        return self.page.total("limited_memory")

    def write(self, shard, key, value=VALUE, expire_ms=-1):
        shard %= len(self.limits)
        self.keyspaces[shard].set_string(0, key, value, expire_ms)
        self.limits[shard].keep()
        if self.random.random() < 0.1:
            self.limits[self.random.choice(self.running)].keep()

    def read(self, shard, key):
        return self.keyspaces[shard % len(self.limits)].exists(0, key, touch=True)

    def settle(self):
        for _ in range(100):
            for limit in self.limits:
                limit.keep()
                limit.evictor.check()
        self.board.check()
        assert self.used() <= self.maximum

    def has(self, key):
        return any(keyspace.look(0, key) for keyspace in self.keyspaces)


@pytest.mark.parametrize("policy", [b"allkeys-lru", b"allkeys-lfu"])
@pytest.mark.parametrize("step_ms", [0, 1], ids=["within-one-second", "slowly"])
def test_a_hot_key_that_fills_its_shard_stays(policy, step_ms):
    shards = Shards(2, policy, 4 * MIB)
    shards.write(0, b"hot", b"x" * 3 * MIB)
    for number in range(10_000):
        shards.set_time(START_MS + number * step_ms)
        shards.write(1, b"cold:%d" % number)
        assert shards.read(0, b"hot")
    shards.settle()


@pytest.mark.parametrize("policy", [b"allkeys-lru", b"allkeys-random", b"volatile-ttl"])
@pytest.mark.parametrize("seed", range(4))
def test_each_generation_of_keys_survives_as_in_one_keyspace(policy, seed):
    """Eviction across several shards keeps about the same keys as eviction in a single shard.

    Six groups of keys are written one after another, each mostly to one shard. About the same
    fraction of each group must survive in both setups.
    """
    count = (2, 3, 5, 13)[seed]
    survivors = []
    for shards in (Shards(count, policy, 6 * MIB, seed), Shards(1, policy, 6 * MIB, seed)):
        chance = random.Random(seed)
        generations = [[b"{%d}%d" % (at, n) for n in range(2000)] for at in range(6)]
        for at, keys in enumerate(generations):
            favourite = chance.randrange(count)
            for number, key in enumerate(keys):
                now_ms = START_MS + (at * len(keys) + number) * 10
                shards.set_time(now_ms)
                shard = favourite if chance.random() < 0.9 else chance.randrange(count)
                shards.write(shard, key, expire_ms=now_ms + 10**9)
        shards.settle()
        survivors.append([sum(map(shards.has, keys)) / len(keys) for keys in generations])
    assert survivors[0] == pytest.approx(survivors[1], abs=0.2)


def test_long_lived_keys_of_one_shard_outlast_short_lived_ones_elsewhere():
    shards = Shards(3, b"volatile-ttl", 4 * MIB)
    lasting = [b"{tag}%d" % number for number in range(2500)]
    for key in lasting:
        shards.write(0, key, expire_ms=START_MS + 10**9)
    for number in range(10_000):
        shards.write(number, b"brief:%d" % number, expire_ms=START_MS + 10**6 + number)
    shards.settle()
    assert all(map(shards.has, lasting))


def test_a_stopped_shard_with_the_best_victims_causes_a_bounded_excess():
    shards = Shards(2, b"allkeys-lru", 4 * MIB)
    for number in range(3000):
        shards.write(1, b"old:%d" % number)
    shards.running.remove(1)
    shards.set_time(START_MS + 60_000)
    for number in range(1000):
        shards.write(0, b"new:%d" % number, VALUE * 100)
        assert shards.used() < shards.maximum + 2 * MIB
    assert shards.keyspaces[1].total_size == 3000
    newer = shards.keyspaces[0].total_size
    shards.settle()
    assert shards.keyspaces[0].total_size == newer
    assert shards.keyspaces[1].total_size < 2000


def test_one_write_beyond_the_allowance_does_not_evict_the_hot_keys_beside_it():
    shards = Shards(2, b"allkeys-lru", 64 * MIB)
    for number in range(600):
        shards.write(1, b"old:%d" % number, VALUE * 100)
    shards.set_time(START_MS + 60_000)
    shards.write(0, b"hot")
    shards.write(0, b"large", b"x" * 50 * MIB)
    shards.settle()
    assert shards.has(b"hot")
    assert shards.has(b"large")


@pytest.mark.parametrize("cause", ["lowered-limit", "large-write"])
def test_small_writes_after_a_sudden_excess_do_not_evict_hot_keys(cause):
    shards = Shards(2, b"allkeys-lru", 8 * MIB)
    for number in range(7000):
        shards.write(1, b"old:%d" % number)
    shards.running.remove(1)
    shards.set_time(START_MS + 60_000)
    if cause == "large-write":
        shards.write(0, b"large", b"x" * 7 * MIB)
    else:
        shards.maximum -= 6 * MIB
        for limit in shards.limits:
            limit.configure(shards.maximum, b"allkeys-lru", 5, 100)
    before = shards.used()
    for number in range(200):
        shards.write(0, b"hot:%d" % number)
    assert shards.limits[0].evictor.evicted == 0
    for number in range(200):
        shards.write(0, b"flood:%d" % number, VALUE * 100)
        assert shards.used() < before + 4 * MIB


def test_the_offer_of_a_dead_shard_does_not_count():
    shards = Shards(2, b"allkeys-lru", MIB)
    for number in range(500):
        shards.write(1, b"old:%d" % number)
    shards.running.remove(1)
    shards.page.clear_shard(1)
    shards.set_time(START_MS + 60_000)
    for number in range(3000):
        shards.write(0, b"new:%d" % number)
        assert shards.used() <= shards.maximum


def halve_the_limit_on_the_first_shard():
    """Return two shards with 4 MB each, of which the second has yet to hear of the new policy."""
    shards = Shards(2, b"noeviction", 16 * MIB)
    for number in range(8000):
        shards.write(number, b"%d" % number)
    shards.running.remove(1)
    shards.maximum = shards.used() // 2
    shards.limits[0].configure(shards.maximum, b"allkeys-lru", 5, 100)
    shards.limits[0].keep()
    assert shards.limits[0].evictor.evicted == 0
    return shards


def test_a_shard_that_lags_with_a_new_policy_causes_a_bounded_excess():
    shards = halve_the_limit_on_the_first_shard()
    before = shards.used()
    for number in range(200):
        shards.write(0, b"flood:%d" % number, VALUE * 100)
        assert shards.used() < before + 2 * MIB
    shards.limits[1].configure(shards.maximum, b"allkeys-lru", 5, 100)
    shards.settle()


@pytest.mark.parametrize("cause", ["death", "shortage"])
def test_eviction_is_not_always_left_to_a_lagging_shard(cause):
    shards = halve_the_limit_on_the_first_shard()
    if cause == "death":
        shards.board.withdraw(1)
    PRESSURE.state[0] = Level.GIVE_BACK if cause == "shortage" else Level.AMPLE
    try:
        shards.limits[0].keep()
    finally:
        PRESSURE.state[0] = Level.AMPLE
    assert shards.limits[0].evictor.evicted > 3000


def test_a_shard_with_a_few_large_victims_among_lasting_keys_is_trusted_with_an_excess():
    shards = Shards(2, b"volatile-ttl", 8 * MIB)
    for number in range(5000):
        shards.write(1, b"lasting:%d" % number, b"v")
    for number in range(80):
        shards.write(1, b"brief:%d" % number, VALUE * 100, START_MS + 10**6)
    shards.running.remove(1)
    for number in range(1000):
        shards.write(0, b"long:%d" % number, expire_ms=START_MS + 10**9)
    assert shards.limits[0].evictor.evicted == 0
    shards.settle()


@pytest.mark.parametrize("small", [0, 60, 5000])
@pytest.mark.parametrize("large", [0, 3])
def test_every_shard_knows_how_much_the_others_can_evict(small, large):
    """A sample would miss the large keys among thousands, and a count the lasting ones' size."""
    shards = Shards(2, b"volatile-lru", 64 * MIB)
    for number in range(8):
        shards.write(1, b"lasting:%d" % number, bytes(MIB))
    for number in range(small + large):
        value = bytes(MIB) if number >= small else b"v"
        shards.write(1, b"{tag}%d" % number if number % 2 else b"%d" % number, value, START_MS * 2)

    def is_known():
        for limit in reversed(shards.limits):
            limit.keep()
        evictable = (limit.room_after_eviction() - limit.room() for limit in shards.limits)
        return all(large * MIB <= one < (large + 1) * MIB for one in evictable)

    until(is_known)


@pytest.mark.parametrize("expire_ms", [-1, START_MS * 2], ids=["lasting", "expiring"])
def test_another_shards_new_keys_are_room_only_if_they_expire(expire_ms):
    shards = Shards(2, b"volatile-lru", 16 * MIB)
    for number in range(5000):
        shards.write(1, b"session:%d" % number, VALUE, START_MS * 2)
    assert not shards.limits[1].can_fit(32 * MIB)  # which measures all of them
    for number in range(7000):
        shards.write(1, b"new:%d" % number, VALUE, expire_ms)
    for limit in reversed(shards.limits):
        limit.room()
    assert shards.limits[0].can_fit(6 * MIB)
    assert shards.limits[0].can_fit(13 * MIB) == (expire_ms > 0)


def test_a_reduced_cache_limit_evicts_but_leaves_the_room_of_maxmemory(monkeypatch):
    shards = Shards(2, b"volatile-lru", 16 * MIB)
    for number in range(8000):
        shards.write(number, b"key:%d" % number, VALUE, START_MS * 2 if number % 4 > 1 else -1)
    before = shards.used()
    monkeypatch.setattr(PRESSURE, "restored_limit", 0)
    for reduction, evicted in (2 * MIB, 2 * MIB), (6 * MIB, 4 * MIB):
        monkeypatch.setattr(PRESSURE, "cache_limit", before - reduction)
        shards.settle()
        assert before - shards.used() == pytest.approx(evicted, rel=0.15)
        assert all(limit.can_fit(8 * MIB) for limit in shards.limits)


def cache_of_20_mb(monkeypatch, limit_mb):
    shards = Shards(2, b"volatile-lru", 64 * MIB)
    while shards.used() < 20 * MIB:
        shards.write(1, b"key:%d" % shards.used(), bytes(50_000), START_MS * 2)
    monkeypatch.setattr(PRESSURE, "cache_limit", limit_mb * MIB)
    shards.settle()
    monkeypatch.setattr(PRESSURE, "restored_limit", 0)
    return shards


@pytest.mark.parametrize(("written_mb", "kept_mb"), [(7, 20), (9, 29), (14, 30)])
def test_a_cut_that_missed_much_growth_falls_back_to_the_limit_before(
    monkeypatch, written_mb, kept_mb
):
    shards = cache_of_20_mb(monkeypatch, 30)
    PRESSURE.cache_limit = shards.used() + 1
    shards.limits[0].keep()  # as between two attempts of a block
    shards.write(0, b"large", bytes(written_mb * MIB))
    shards.settle()
    assert shards.used() / MIB == pytest.approx(kept_mb, abs=0.7)


def write_unseen(shards, key):
    """Write 9 MB between two ticks, while the router cuts the cache to the size that it saw."""
    PRESSURE.cache_limit, PRESSURE.restored_limit = shards.used() + 1, 0
    shards.keyspaces[0].set_string(0, key, bytes(9 * MIB), -1)
    shards.limits[0].publish()


def test_each_of_several_large_writes_undoes_its_cut(monkeypatch):
    shards = cache_of_20_mb(monkeypatch, 60)
    for key in b"a", b"b", b"c":
        write_unseen(shards, key)
    shards.settle()
    assert shards.used() / MIB == pytest.approx(47, abs=0.7)


def test_a_series_of_large_writes_cannot_keep_undoing_a_cut(monkeypatch):
    shards = cache_of_20_mb(monkeypatch, 60)
    for _ in range(40):
        shards.keyspaces[0].set_string(0, b"large", b"", -1)
        shards.limits[0].publish()
        write_unseen(shards, b"large")
    assert 25 * MIB < PRESSURE.restored_limit < 30 * MIB
