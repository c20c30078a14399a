"""Bloom and cuckoo filters, CMS and TOPK check maxmemory before they allocate memory."""

from __future__ import annotations

import pytest

from shards.execution.batch.replay import run_replicated
from shards.execution.state.memory_limit import TransitAccount
from tests.property.test_json_old_rules import logged
from tests.property.test_sketches import replay
from tests.support.datasets import ask
from tests.support.resp_client import encode
from tests.support.rollbacks import new_shard
from tests.support.snapshots import digest

# Each takes between 2 and 8 MiB.
CREATIONS = [
    "BF.RESERVE k 0.01 3000000",
    "BF.INSERT k CAPACITY 3000000 ITEMS a",
    "BF.INSERT k CAPACITY 100 EXPANSION 32768 ITEMS " + " ".join(map(str, range(120))),
    "CF.RESERVE k 4000000",
    "CF.INSERT k CAPACITY 4000000 ITEMS a",
    "CMS.INITBYDIM k 500000 2",
    "CMS.INITBYPROB k 0.000002 0.5",
    "TOPK.RESERVE k 200000",
    "TOPK.RESERVE k 1 250000 2 0.9",
]


def limited(free_mib, policy=b"noeviction", shard=None):
    shard = shard or new_shard()
    runner = shard.executor.runner
    runner.set_memory_limit(runner.keyspace.used_memory + (free_mib << 20), policy, 5, 10)
    return shard


@pytest.mark.parametrize("line", CREATIONS, ids=lambda line: line[:30])
def test_only_a_client_needs_room(line):
    shard, words = limited(2), line.split()
    assert shard.call(*words).startswith(b"-OOM")
    assert shard.call("EXISTS", "k") == b":0\r\n"
    assert b"OOM" not in limited(8).call(*words)
    run_replicated(shard.executor.runner, encode(*words), False)
    for follower in shard, replay(limited(2), encode(*words)):
        assert follower.call("EXISTS", "k") == b":1\r\n"


def test_earlier_allocations_of_a_transaction_count():
    shard = limited(6)
    account = TransitAccount(shard.executor.runner.memory_limit)
    for key, start in ("first", b"+OK"), ("second", b"-OOM"):
        with account:
            assert shard.call("CF.RESERVE", key, 4_000_000).startswith(start)


@pytest.mark.parametrize("kind", ["BF", "CF"])
def test_the_first_chunk_of_a_dump_needs_room(kind):
    ask(source := new_shard(), f"{kind}.INSERT", "k", "CAPACITY", 4_000_000, "ITEMS", "a")
    load = f"{kind}.LOADCHUNK", "k", *ask(source, f"{kind}.SCANDUMP", "k", 0)
    assert limited(2).call(*load).startswith(b"-OOM")
    assert limited(8).call(*load) == b"+OK\r\n"


@pytest.mark.parametrize(("policy", "start"), [(b"allkeys-lru", b"+"), (b"volatile-lru", b"-OOM")])
def test_evictable_keys_count_as_room(policy, start):
    ask(shard := new_shard(), "SET", "cached", b"x" * (4 << 20))
    assert limited(2, policy, shard).call("CF.RESERVE", "k", 8_000_000).startswith(b"-OOM")
    assert shard.call("CF.RESERVE", "k", 4_000_000).startswith(start)


@pytest.mark.parametrize("line", ["BF.RESERVE k 0.01 100", "CF.RESERVE k 128"])
def test_refused_growth_is_not_replayed(line):
    (shard, log), kind = logged(limited(2)), line[:2]
    ask(shard, *line.split(), "EXPANSION", 32768)
    assert b"-OOM" in shard.call(f"{kind}.INSERT", "k", "ITEMS", *range(200))
    assert any(shard.call(f"{kind}.ADD", "k", n).startswith(b"-OOM") for n in range(200))
    assert b"-OOM" not in shard.call("SET", "other", 1)
    assert digest(replay(new_shard(), log.text)) == digest(shard)


def test_a_few_large_expiring_keys_among_many_lasting_ones_are_room():
    ask(shard := new_shard(), "SET", "cached", b"x" * (4 << 20), "EX", 1000)
    ask(shard, "MSET", *range(2000))
    assert limited(1, b"volatile-lru", shard).call("CF.RESERVE", "k", 8_000_000).startswith(b"-OOM")
    assert shard.call("CF.RESERVE", "k", 4_000_000) == b"+OK\r\n"


@pytest.mark.parametrize("lasting", [(1, 4 << 20), (4096, 1024)], ids=["one large", "many small"])
@pytest.mark.parametrize("expiring", [1, 3000])
def test_lasting_keys_are_not_room_beside_small_expiring_ones(lasting, expiring):
    shard = new_shard()
    for number in range(lasting[0]):
        ask(shard, "SET", f"{{lasting}}{number}", b"x" * lasting[1])
    for number in range(expiring):
        ask(shard, "SETEX", f"{{brief}}{number}", 1000, "x")
    reply = limited(1, b"volatile-lru", shard).call("CMS.INITBYDIM", "k", 400_000, 2)
    assert reply.startswith(b"-OOM")
    assert shard.call("SET", "other", 1) == b"+OK\r\n"


def with_sessions():
    """More keys with a TTL than are ever measured in passing, and an up-to-date estimate."""
    shard = new_shard()
    for number in range(5000):
        ask(shard, "SETEX", f"{{brief}}{number}", 1000, "x")
    assert limited(9, b"volatile-lru", shard).call("CF.RESERVE", "k", 99_000_000)[:4] == b"-OOM"
    return shard


def test_a_sketch_is_no_room_for_the_next_one():
    shard = with_sessions()
    replies = [shard.call("CMS.INITBYDIM", key, 500_000, 2)[:4] for key in "abc"]
    assert replies == [b"+OK\r", b"+OK\r", b"-OOM"]
    assert shard.call("DBSIZE") == b":5002\r\n"


def test_keys_are_room_as_soon_as_they_get_a_ttl():
    shard = with_sessions()
    ask(shard, "SET", "report", b"x" * (8 << 20))
    assert shard.call("CMS.INITBYDIM", "k", 500_000, 2).startswith(b"-OOM")
    ask(shard, "EXPIRE", "report", 1000)
    assert shard.call("CMS.INITBYDIM", "k", 500_000, 2) == b"+OK\r\n"
