"""Tests rollbacks, snapshots and corrupt input for cuckoo filters, count-min and Top-K."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from persistence.snapshot.snapshot import Snapshot
from shards.execution.batch.replay import Replay
from shards.execution.undo.undo import Undo
from tests.property.test_bloom import damaged
from tests.property.test_moving_values import Logged
from tests.support.datasets import ask
from tests.support.resp_client import encode
from tests.support.shard import Shard
from tests.support.sketch_calls import calls, count_min_calls, cuckoo_calls, top_k_calls
from tests.support.snapshots import digest, load
from tests.support.soak import scaled
from tests.support.type_samples import SAMPLES

# The DUMP payloads that RedisBloom and RediSearch returned after these commands.
DUMPS = {
    "CF.RESERVE key 4 EXPANSION 2; CF.INSERT key ITEMS 1 2 3 4 5 6 7; CF.DEL key 3": (
        "07813016e5a289821404020202020206020002020214020202020504dd8165e302040508000a0000d4000000"
        "000b00e938c6a9709aebd8"
    ),
    "CMS.INITBYDIM key 3 2; CMS.INCRBY key a 5 b 70000": (
        "078108c4a4f9360f100002030202028000011175051800000000050000007011010000000000000000007511"
        "0100000b00175c191dca501b89"
    ),
    "TOPK.RESERVE key 3 2 2 1; TOPK.ADD key a a a bc": (
        "07814e8a4af9360f100002030202020204000000000000f03f052017f53cf203000000360d3b1c0100000017"
        "f53cf202000000000000000000000005c32f4048010000e00d000417f53cf201201a086083a577947f000003"
        "200b400004360d3b1c0220080138848017402320000000050100050261000503626300000b00e7be1d43078d"
        "758e"
    ),
    "FT.SUGADD key héllo 1.5 PAYLOAD p; FT.SUGADD key Help 3": (
        "0781b6b89eb72a5ed0010202050548656c7000040000000000000840050100050768c3a96c6c6f0004000000"
        "000000f83f05027000000b00b27626593ab12610"
    ),
}


def replay(shard, log):
    replaying = Replay(shard.executor.runner, log)
    assert replaying.step(0)
    assert not replaying.errors, replaying.first_error
    return shard


def built_by(commands):
    return replay(Shard(), b"".join(encode(*line.split()) for line in commands.split("; ")))


@pytest.mark.parametrize("commands", DUMPS)
def test_a_dump_of_redis_holds_what_the_same_commands_build_here(commands):
    built, restored = built_by(commands), Shard()
    ask(restored, "RESTORE", "key", 0, bytes.fromhex(DUMPS[commands]))
    if commands.startswith("TOPK"):  # our digest also covers the RNG state
        for read in ("TOPK.LIST", "key", "WITHCOUNT"), ("TOPK.COUNT", "key", "a", "bc"):
            assert ask(restored, *read) == ask(built, *read)
    else:
        assert digest(restored) == digest(built)


@pytest.mark.parametrize("commands", DUMPS)
def test_a_damaged_dump_is_refused_or_usable(commands):
    draw, shard, dump = Random(0), built_by(commands), bytes.fromhex(DUMPS[commands])
    shard.context.settings.skip_checksum_validation = True
    sample, outcomes = SAMPLES[ask(shard, "TYPE", "key").decode()], set()
    for _ in range(scaled(200, 10_000)):
        payload = damaged(draw, dump[:-10], 10) + dump[-10:]
        outcomes.add(reply := shard.call("RESTORE", "key", 0, payload, "REPLACE")[:1])
        if reply == b"+":
            shard.call("TOPK.LIST", "key")
            shard.call("FT.SUGGET", "key", draw.randbytes(2), "FUZZY", "WITHPAYLOADS")
            for _ in range(3):
                shard.call(*sample.write("key", draw))
            shard.keyspace.check()
    assert outcomes == {b"+", b"-"}


def test_chunks_rebuild_a_cuckoo_filter_and_damaged_ones_do_no_harm():
    draw, shard, copy = Random(0), built_by(next(iter(DUMPS))), Shard()
    cursor, header = chunk = ask(shard, "CF.SCANDUMP", "key", 0)
    while int(chunk[0]):
        ask(copy, "CF.LOADCHUNK", "key", *chunk)
        chunk = ask(shard, "CF.SCANDUMP", "key", chunk[0])
    assert digest(copy) == digest(shard)
    for _ in range(scaled(100, 3000)):
        if shard.call("CF.LOADCHUNK", "new", cursor, damaged(draw, header)) == b"+OK\r\n":
            shard.call("CF.LOADCHUNK", "new", draw.randrange(20), draw.randbytes(draw.randrange(9)))
            shard.call("CF.INSERT", "new", "ITEMS", *range(9))
            shard.keyspace.check()
            shard.call("DEL", "new")
        assert shard.call("EXISTS", "new") == b":0\r\n"


@pytest.mark.parametrize("family", [cuckoo_calls, count_min_calls, top_k_calls])
@pytest.mark.parametrize("seed", range(scaled(1, 10)))
def test_snapshots_and_rollbacks_keep_the_earlier_state(family, seed):
    draw, shard = Random(seed), Shard()
    undo = Undo(shard.keyspace)
    for _ in range(10):
        before, pieces = digest(shard), []
        snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
        undo.begin()
        for words in calls(family, draw, 60):
            shard.call(*words)
        undo.put_back()
        assert digest(shard) == before
        for words in calls(family, draw, 30):
            shard.call(*words)
        assert snapshot.step(0)
        assert digest(load(b"".join(pieces))) == before
        shard.keyspace.check()


def test_a_cuckoo_filter_keeps_its_items_as_it_grows_and_shrinks():
    shard, pieces = built_by("CF.RESERVE key 64"), []
    ask(shard, "CF.INSERT", "key", "ITEMS", *range(500))
    before, undo = digest(shard), Undo(shard.keyspace)
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
    undo.begin()
    assert {shard.call("CF.DEL", "key", n) for n in range(10, 500)} == {b":1\r\n"}
    assert b"filters:1 " in ask(shard, "CF.DEBUG", "key")
    assert shard.call("CF.MEXISTS", "key", *range(10)) == b"*10\r\n" + b":1\r\n" * 10
    undo.put_back()
    assert snapshot.step(0)
    assert digest(shard) == digest(load(b"".join(pieces))) == before


def test_a_logged_cuckoo_filter_does_not_depend_on_the_configuration():
    shard, replica, log = Shard(), Shard(), Logged()
    shard.context.effects.attach(log)
    shard.context.settings.update({"cf-initial-size": 6, "cf-bucket-size": 3})
    replica.context.settings.update({"cf-max-expansions": 2})
    ask(shard, "CF.RESERVE", "reserved", 10)
    for n in range(30):
        ask(shard, "CF.ADD", "key", n)
    assert digest(replay(replica, log.text)) == digest(shard)
    assert replica.call("CF.ADD", "key", "x") == b"-Maximum expansions reached\r\n"


def test_top_k_finds_the_frequent_items():
    shard = built_by("TOPK.RESERVE key 10 100 4 0.9")
    items = Random(0).choices(range(2000), [1 / (n + 1) for n in range(2000)], k=10_000)
    for at in range(0, len(items), 500):
        ask(shard, "TOPK.ADD", "key", *items[at : at + 500])
    listed = [int(item) for item in ask(shard, "TOPK.LIST", "key")]
    assert listed[:5] == [item for item, _ in Counter(items).most_common(5)]


def test_top_k_draws_anew_for_an_item_that_changed_no_bucket():
    shard = built_by("TOPK.RESERVE key 1 1 1 0.9; TOPK.INCRBY key old 30")
    ask(shard, "TOPK.ADD", "key", *["new\0"] * 1000)
    assert ask(shard, "TOPK.LIST", "key") == [b"new\0"]


def test_failures_that_redis_propagates_are_errors_only_for_clients():
    failures = "TOPK.INCRBY key a 2 b -1 c 1; FT.SUGDEL key a"
    shard = built_by(f"TOPK.RESERVE key 3; {failures}")
    assert all(shard.call(*line.split()).startswith(b"-") for line in failures.split("; "))
    assert shard.call("TOPK.COUNT", "key", "a", "c") == b"*2\r\n:2\r\n:0\r\n"


def test_an_oversized_sketch_is_refused_and_creates_no_key():
    shard = Shard()
    for name, *sizes in [
        ("CF.RESERVE", 2**30 + 1),
        ("CMS.INITBYDIM", 2**30 + 1, 1),
        ("CMS.INITBYDIM", 2**62, 4),
        ("CMS.INITBYPROB", 1e-300, 0.5),
        ("CMS.INITBYPROB", 0.5, 1e-300),
        ("TOPK.RESERVE", 2**32 - 1),
        ("TOPK.RESERVE", 1, 2**31, 2**31, 1),
    ]:
        assert shard.call(name, "key", *sizes).startswith(b"-")
        assert shard.call("EXISTS", "key") == b":0\r\n"
