"""Tests which keys each eviction policy picks.

Also checks that the pool of eviction candidates never offers a key that has been deleted.
"""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocol.slots import key_slot
from shardctl.undo import receipts
from shards.keyspace.eviction import Evictor
from shards.keyspace.keyspace import Keyspace

KEYS = 400


def filled(policy: bytes, samples: int = 10, lfu: bool = False) -> tuple[Keyspace, Evictor]:
    keyspace = Keyspace(4, b"0" * 16, 7)
    keyspace.lfu = lfu
    keyspace.lfu_log_factor = 10
    keyspace.lfu_decay_minutes = 1
    evictor = Evictor(keyspace)
    evictor.configure(policy, samples)
    return keyspace, evictor


def key(number: int) -> bytes:
    return b"key:%d" % number


def evicted_first(keyspace: Keyspace, evictor: Evictor, count: int) -> set[int]:
    for _ in range(count):
        assert evictor.evict()
        evictor.check()
    return {n for n in range(KEYS) if not keyspace.look(0, key(n))}


def test_the_keys_that_nobody_used_for_longest_go_first() -> None:
    keyspace, evictor = filled(b"allkeys-lru")
    keyspace.now_ms = 1_000_000_000
    for number in range(KEYS):
        keyspace.now_ms += 1000
        keyspace.set_string(0, key(number), b"value")
    gone = evicted_first(keyspace, evictor, KEYS // 4)
    assert sum(number < KEYS // 2 for number in gone) > len(gone) * 0.95


def test_a_large_key_in_use_outlasts_small_ones_of_the_same_second() -> None:
    keyspace, evictor = filled(b"allkeys-lru", samples=5)
    keyspace.now_ms = 1_000_000_000
    keyspace.set_string(0, b"large", b"x" * 1_000_000)
    for number in range(KEYS * 20):
        keyspace.set_string(0, key(number), b"value")
        assert number < KEYS or evictor.evict()
    assert keyspace.look(0, b"large")
    while evictor.evict():
        pass
    assert keyspace.total_size == 0


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("policy", [b"allkeys-lru", b"allkeys-lfu", b"allkeys-random"])
def test_the_receipts_of_an_undo_go_last(policy, database) -> None:
    keyspace, evictor = filled(policy, lfu=policy.endswith(b"lfu"))
    keyspace.now_ms = 1_000_000_000
    keyspace.set_string(database, receipts.KEY.encode(), b"lines")
    keyspace.now_ms += 1_000_000
    for number in range(KEYS):
        keyspace.set_string(0, key(number), b"value")
    assert len(evicted_first(keyspace, evictor, KEYS)) == KEYS
    assert evictor.evict()
    assert keyspace.total_size == 0


def test_the_keys_with_the_nearest_expiry_go_first_and_others_stay() -> None:
    keyspace, evictor = filled(b"volatile-ttl")
    keyspace.now_ms = 1_000_000_000
    for number in range(KEYS):
        expiry = keyspace.now_ms + 1_000_000 + number * 1000 if number % 2 else -1
        keyspace.set_string(0, key(number), b"value", expiry)
    gone = evicted_first(keyspace, evictor, KEYS // 8)
    assert all(number % 2 for number in gone)
    assert sum(number < KEYS // 2 for number in gone) > len(gone) * 0.9
    while evictor.evict():
        pass
    assert keyspace.size(0) == KEYS // 2


@pytest.mark.parametrize("policy", [b"allkeys-random", b"allkeys-lru", b"allkeys-lfu"])
def test_all_keys_of_all_databases_can_go(policy: bytes) -> None:
    keyspace, evictor = filled(policy, lfu=policy.endswith(b"lfu"))
    for number in range(KEYS):
        keyspace.set_string(number % 4, key(number), b"value")
    assert sum(evictor.evict() for _ in range(KEYS + 5)) == KEYS == evictor.evicted
    assert keyspace.total_size == 0


@pytest.mark.parametrize("policy", [b"allkeys-random", b"allkeys-lru"])
@pytest.mark.parametrize("resizing", [False, True])
def test_keys_of_crowded_and_of_lonely_slots_go_alike(policy: bytes, resizing: bool) -> None:
    keyspace, evictor = filled(policy)
    if resizing:
        keyspace.tune(incremental_min=4, step=1)
    crowded = [b"{tag}:%d" % number for number in range(3000)]
    lonely = [key(number) for number in range(3000)]
    for name in crowded + lonely:
        keyspace.set_string(0, name, b"value")
    for _ in range(3000):
        assert evictor.evict()
    keyspace.check()
    assert 1300 < sum(keyspace.look(0, name) for name in crowded) < 1700


@pytest.mark.parametrize("sizes", [(4000, 4000), (6000, 2000), (2000, 6000)])
@pytest.mark.parametrize("resamples", [False, True])
def test_a_random_policy_takes_the_same_share_of_each_database(sizes, resamples) -> None:
    keyspace, evictor = filled(b"allkeys-random")
    for database, size in enumerate(sizes):
        for number in range(size):
            keyspace.set_string(database, key(number), b"value")
    for _ in range(sum(sizes) // 2):
        assert evictor.evict()
        if resamples:
            evictor.forget()
    for database, size in enumerate(sizes):
        assert keyspace.size(database) == pytest.approx(size / 2, rel=0.25)


def test_keys_that_belong_to_another_shard_stay() -> None:
    keyspace, evictor = filled(b"allkeys-lru")
    for number in range(KEYS):
        keyspace.set_string(0, key(number), b"value")
        keyspace.set_string(0, b"{theirs}:%d" % number, b"value")
    evictor.evict()
    slot = key_slot(b"{theirs}")
    keyspace.hide_slot(slot)
    evictor.forget()
    while evictor.evict():
        pass
    keyspace.show_slot(slot)
    assert keyspace.size(0) == keyspace.slot_size(0, slot) >= KEYS - 1


@pytest.mark.extended
def test_keys_go_from_a_table_too_large_for_its_buckets_to_know_their_home() -> None:
    keyspace, evictor = filled(b"allkeys-random")
    count = 3 << 18  # fills 2^20 buckets, the most that stored hash bits can address
    for number in range(count + 10):
        keyspace.set_string(0, b"{t}%d" % number, b"")
    assert all(evictor.evict() for _ in range(100))
    assert keyspace.size(0) == count - 90


def test_the_few_keys_with_an_expiry_go_from_such_a_table_too() -> None:
    keyspace, evictor = filled(b"volatile-lru")
    for number in range((3 << 18) + 10):
        expiry = 1 << 50 if number % 100 == 0 else -1
        keyspace.set_string(0, b"{t}%d" % number, b"", expiry)
    expiring = (3 << 18) // 100 + 1
    assert sum(evictor.evict() for _ in range(expiring + 1)) == expiring


def test_without_a_policy_nothing_goes() -> None:
    keyspace, evictor = filled(b"noeviction")
    keyspace.set_string(0, b"a", b"1")
    assert not evictor.evict()


@given(seed=st.integers(0, 1 << 32), samples=st.integers(1, 20))
@settings(max_examples=40, deadline=None)
def test_the_pool_survives_any_change_of_the_keyspace(seed: int, samples: int) -> None:
    chance = random.Random(seed)
    keyspace, evictor = filled(b"allkeys-lru", samples)
    model: set[bytes] = set()
    for _ in range(300):
        name = b"k%d" % chance.randrange(60) * chance.choice((1, 1, 1, 400))
        match chance.randrange(4):
            case 0 | 1:
                keyspace.set_string(0, name, b"value")
                model.add(name)
            case 2:
                keyspace.delete(0, name)
                model.discard(name)
            case _:
                keyspace.now_ms += 1000
                assert evictor.evict() == bool(model)
                model = {each for each in model if keyspace.look(0, each)}
        evictor.check()
        assert keyspace.size(0) == len(model)


def use(keyspace, numbers, seconds):
    for _ in range(seconds):
        keyspace.now_ms += 1000
        for number in numbers:
            assert keyspace.read_string(0, key(number)) is not None


def cache(policy=b"allkeys-density", size=lambda number: 100, now_ms=1_700_000_000_000):
    keyspace, evictor = filled(policy, lfu=policy.endswith(b"lfu"))
    keyspace.now_ms = now_ms
    for number in range(KEYS):
        keyspace.set_string(0, key(number), bytes(size(number)))
    return keyspace, evictor


def share_below(gone, bound):
    return sum(number < bound for number in gone) / len(gone)


def test_density_evicts_large_keys_before_small_ones_of_the_same_age():
    keyspace, evictor = cache(size=lambda number: 10_000 if number < KEYS // 2 else 100)
    assert share_below(evicted_first(keyspace, evictor, KEYS // 4), KEYS // 2) > 0.95


@pytest.mark.parametrize("then", ["nothing", "overwrite", "expire", "rename", "many reads"])
def test_density_counts_the_seconds_in_which_a_key_was_used(then):
    keyspace, evictor = cache()
    popular = range(KEYS // 2, KEYS)
    use(keyspace, popular, 20)  # past the counter's limit
    use(keyspace, [*range(KEYS // 2)] * (20 if then == "many reads" else 1), 1)
    for number in popular:
        if then == "overwrite":
            keyspace.set_string(0, key(number), bytes(200))
        elif then == "expire":
            keyspace.set_expire(0, key(number), keyspace.now_ms * 2)
        elif then == "rename":
            keyspace.rename(0, key(number), b"other")
            keyspace.rename(0, b"other", key(number))
    keyspace.now_ms += 10_000
    assert share_below(evicted_first(keyspace, evictor, KEYS // 4), KEYS // 2) > 0.95


@pytest.mark.parametrize("days", [12, 13, 100])
@pytest.mark.parametrize("now_ms", [1_700_000_000_000, ((100 << 24) - 5) * 1000])
def test_under_density_an_old_key_never_looks_new(days, now_ms):
    keyspace, evictor = cache(now_ms=now_ms)
    keyspace.now_ms += (1 << 20) * 1000 if days == 12 else days * 86_400_000
    use(keyspace, range(KEYS // 2, KEYS), 1)
    keyspace.now_ms += 60_000
    assert share_below(evicted_first(keyspace, evictor, KEYS // 4), KEYS // 2) > 0.95


@pytest.mark.parametrize("before", [b"allkeys-lru", b"allkeys-lfu", b"noeviction"])
def test_a_change_to_density_keeps_the_hot_keys(before):
    keyspace, evictor = cache(before, size=lambda number: 100 if number < KEYS // 2 else 400)
    keyspace.now_ms += 600_000
    use(keyspace, [*range(KEYS // 2, KEYS)] * 10, 10)
    keyspace.lfu = False
    evictor.configure(b"allkeys-density", 10)
    assert share_below(evicted_first(keyspace, evictor, KEYS // 4), KEYS // 2) > 0.95


def test_under_density_a_huge_key_in_use_outlasts_a_cache_that_turns_over_in_a_second():
    keyspace, evictor = cache(size=lambda number: 1 if number else 20 << 20)
    for second in range(5):
        use(keyspace, [0], 1)
        for number in range(KEYS * 3):
            keyspace.set_string(0, b"new:%d:%d" % (second, number), b"v")
            assert evictor.evict()
    keyspace.now_ms += 60_000
    assert 0 in evicted_first(keyspace, evictor, KEYS // 2)


@pytest.mark.parametrize("policy", [b"allkeys-density", b"allkeys-random", b"volatile-lru"])
def test_only_the_cache_databases_are_evicted_whatever_was_swapped_after_the_sample(policy):
    keyspace, evictor = filled(policy)
    evictor.configure(policy, 10, [1, 3])
    for database in range(4):
        for number in range(50):
            keyspace.set_string(database, key(number), b"%d" % database, 1 << 50)
    assert evictor.evict()
    kept = keyspace.size(1)
    keyspace.swap(0, 1)
    while evictor.evict():
        evictor.check()
    assert [keyspace.size(database) for database in range(4)] == [kept, 0, 50, 0]
    with pytest.raises(ValueError, match="no such database"):
        evictor.configure(policy, 10, [4])
