"""Tests t-digests against exact statistics, and with rollbacks, AOF replay and corrupt input."""

from __future__ import annotations

import math
import struct
from bisect import bisect_left, bisect_right
from random import Random

import pytest

from persistence.rdb.dump import as_restore
from persistence.snapshot.snapshot import Snapshot
from replication.stream.producer import Producer
from replication.stream.ring import HEADER_BYTES, Ring
from shards.execution.batch.replay import run_replicated
from shards.execution.undo.undo import Undo
from tests.property.test_bloom import damaged
from tests.property.test_json_old_rules import logged
from tests.property.test_sketches import built_by, replay
from tests.support.datasets import ask
from tests.support.dumps import bulk
from tests.support.resp_client import encode
from tests.support.rollbacks import new_shard
from tests.support.shard import Shard, call_in
from tests.support.sketch_calls import calls, t_digest_calls
from tests.support.snapshots import digest, load
from tests.support.soak import scaled

# The DUMP payload that RedisBloom returned after TDIGEST.ADD key 5 7 6.
DUMP = bytes.fromhex(
    "07814c3212f9360f1000040000000000005940040000000000001440040000000000001c4002426202030200020104"
    "0000000000000840040000000000000000040000000000001440040000000000001840040000000000001c40040000"
    "00000000f03f04000000000000f03f04000000000000f03f000b0048efcdebf1218188"
)
FIELDS = {
    **{"compression": 100.0, "least": 5.0, "greatest": 7.0, "capacity": 610, "merged": 3},
    **{"unmerged": 0, "compressions": 1, "weight": 3.0, "unmerged_weight": 0.0},
    **{"means": [5.0, 6.0, 7.0], "weights": [1.0, 1.0, 1.0]},
}
FRACTIONS = [n / 50 for n in range(51)]
DISTRIBUTIONS = {
    "normal": lambda draw, _: draw.gauss(0, 1),
    "skewed": lambda draw, _: draw.expovariate(1) ** 3,
    "duplicates": lambda draw, _: draw.randrange(20),
    "descending": lambda _, n: -n,
}


def numbers(shard, name, *args, key="key"):
    return [float(one) for one in ask(shard, f"TDIGEST.{name}", key, *args)]


def info(shard, key="key"):
    reply = ask(shard, "TDIGEST.INFO", key)
    return {name.decode(): int(value) for name, value in zip(reply[::2], reply[1::2], strict=True)}


def dumps(shard):
    return {key: shard.call("DUMP", key) for key in shard.keyspace.keys(0)}


def payload(**changes):
    *header, means, weights = (FIELDS | changes).values()
    fields = (
        struct.pack("<Bd", 4, one) if isinstance(one, float) else struct.pack(">BBQ", 2, 129, one)
        for one in (*header, *means, *weights)
    )
    return DUMP[:10] + b"".join(fields) + DUMP[-11:]


def restore(shard, data):
    shard.context.settings.skip_checksum_validation = True
    return shard.call("RESTORE", "key", 0, data, "REPLACE") == b"+OK\r\n"


@pytest.mark.parametrize("distribution", DISTRIBUTIONS)
@pytest.mark.parametrize("seed", range(scaled(1, 20)))
def test_estimates_are_close_to_the_sorted_observations(distribution, seed):
    draw, shard, model = Random(seed), built_by("TDIGEST.CREATE key COMPRESSION 200"), []
    for _ in range(12):
        values = [DISTRIBUTIONS[distribution](draw, len(model) + n) for n in range(400)]
        model = sorted(model + values)
        if draw.random() < 0.3:
            ask(shard, "TDIGEST.CREATE", "other", "COMPRESSION", 300)
            ask(shard, "TDIGEST.ADD", "other", *values)
            ask(shard, "TDIGEST.MERGE", "key", 1, "other")
            ask(shard, "DEL", "other")
        else:
            ask(shard, "TDIGEST.ADD", "key", *values)
        shard.keyspace.check()
        if draw.random() < 0.5:
            estimates = numbers(shard, "QUANTILE", *FRACTIONS)
            assert estimates == sorted(estimates)
            assert estimates == numbers(shard, "QUANTILE", *FRACTIONS[::-1])[::-1]
            assert (estimates[0], estimates[-1]) == (model[0], model[-1])
            for fraction, estimate in zip(FRACTIONS, estimates, strict=True):
                assert bisect_left(model, estimate) / len(model) - 0.05 <= fraction
                assert fraction <= bisect_right(model, estimate) / len(model) + 0.05
            for value, rank in zip(values, numbers(shard, "RANK", *values), strict=True):
                middle = (bisect_left(model, value) + bisect_right(model, value)) / 2
                assert abs(rank - middle) <= 0.08 * len(model)
    assert info(shard)["Observations"] == len(model)
    mean = float(ask(shard, "TDIGEST.TRIMMED_MEAN", "key", 0, 1))
    assert mean == pytest.approx(sum(model) / len(model))


@pytest.mark.parametrize("seed", range(scaled(1, 10)))
def test_snapshots_rollbacks_and_the_log_keep_every_centroid(seed):
    draw, (shard, log) = Random(seed), logged(Shard())
    for words in calls(t_digest_calls, draw, 300):
        shard.call(*words)
    assert dumps(replay(Shard(), log.text)) == dumps(shard) != {}
    undo = Undo(shard.keyspace)
    for _ in range(10):
        before, pieces = dumps(shard), []
        snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
        undo.begin()
        for words in calls(t_digest_calls, draw, 40):
            shard.call(*words)
        undo.put_back()
        assert dumps(shard) == before
        for words in calls(t_digest_calls, draw, 20):
            shard.call(*words)
        assert snapshot.step(0)
        assert dumps(load(b"".join(pieces))) == before
        shard.keyspace.check()


def test_reads_on_a_replica_do_not_change_its_estimates():
    draw, primary, replica = Random(0), built_by("TDIGEST.CREATE key"), new_shard()
    ask(replica, "TDIGEST.CREATE", "key")
    for _ in range(10):
        words = "TDIGEST.ADD", "key", *(draw.random() for _ in range(100))
        ask(primary, *words)
        run_replicated(replica.executor.runner, encode(*words), False)
        numbers(replica, "QUANTILE", 0.5)
    assert dumps(replica) == dumps(primary)


def test_the_digest_ignores_when_a_value_was_compressed_but_not_its_mean():
    shards = [built_by("TDIGEST.CREATE key COMPRESSION 20") for _ in range(3)]
    for n in range(50):
        for shard in shards:
            ask(shard, "TDIGEST.ADD", "key", 0, 100, n, 51 if shard is shards[2] else 50)
        numbers(shards[0], "CDF", 1)
    assert dumps(shards[0]) != dumps(shards[1])
    assert digest(shards[0]) == digest(shards[1]) != digest(shards[2])


def test_a_copy_for_another_shard_or_the_aof_is_exact_and_validated():
    draw, shard, other = Random(0), built_by("TDIGEST.CREATE key COMPRESSION 5"), Shard()
    for _ in range(scaled(60, 2000)):
        ask(shard, "TDIGEST.ADD", "key", *(draw.random() for _ in range(7)))
        if draw.random() < 0.2:
            numbers(shard, "CDF", 0)
        before, data = info(shard), as_restore(shard.context, b"key")[3]
        for _ in range(5):
            if restore(other, damaged(draw, data[:-10], 10) + data[-10:]):
                other.call("TDIGEST.ADD", "key", *range(50))
                other.keyspace.check()
        assert restore(other, data)
        assert info(other) == info(shard) == before
    assert dumps(other) == dumps(shard)


def uncompressed(weights, merged, compressions):
    nodes = b"".join(struct.pack("=dq", mean, weight) for mean, weight in enumerate(weights))
    counts = (struct.pack(">BBQ", 2, 129, one) for one in (1, merged, compressions, 0))
    bounds = struct.pack("<BdBd", 4, 0, 4, len(weights))
    fields = struct.pack("<Bd", 4, 0), *counts, bounds, struct.pack(">BBI", 5, 128, len(nodes))
    return DUMP[:10] + b"".join(fields) + nodes + DUMP[-11:]


def test_whatever_is_restored_uncompressed_can_be_saved_and_loaded():
    draw, shard, other, accepted = Random(0), Shard(), Shard(), 0
    sizes = [1, 2, 513, 2**53 + 1, 2**62 - 1, 2**62, 2**63 - 2**20, 2**63 - 2048, 2**63 - 1]
    for _ in range(scaled(500, 50_000)):
        weights = draw.choices(sizes, k=draw.choice([0, 1, 1, 2, 3]))
        weights += [1] * draw.choice([0, 0, 13, 16])
        data = uncompressed(weights, draw.randint(0, len(weights)), draw.choice([0, 2**62 - 1]))
        if restore(shard, draw.choice([data, damaged(draw, data[:-10], 10) + data[-10:]])):
            accepted += 1
            for _ in range(2):
                assert restore(other, as_restore(shard.context, b"key")[3])
                assert restore(other, ask(shard, "DUMP", "key"))
                assert restore(other, as_restore(other.context, b"key")[3])
                shard.call("TDIGEST.ADD", "key", *range(20))
                shard.call("TDIGEST.QUANTILE", "key", 0, 0.5, 1)
                shard.keyspace.check()
    assert accepted > 50


def test_replicas_get_a_restored_digest_in_the_format_of_redis():
    shard, log = logged(Shard())
    producer = Producer(Ring(bytearray(HEADER_BYTES + (1 << 16))))
    producer.attach(shard.keyspace, published=False)
    assert restore(shard, uncompressed([1, 1, 1], 0, 0))
    assert ask(shard, "DUMP", "key") in log.text
    producer.detach()


def test_dumps_equal_those_of_redis():
    built, restored = built_by("TDIGEST.CREATE key; TDIGEST.ADD key 5 7 6"), Shard()
    assert ask(built, "DUMP", "key")[:-10] == DUMP[:-10]
    for data in DUMP, payload():
        assert restore(restored, data)
        assert dumps(restored) == dumps(built)


@pytest.mark.parametrize(
    "changes",
    [
        *({"compression": value} for value in (math.nan, math.inf, 0.0, -1.0, 100.5, 1.0)),
        {"compression": 1e8, "capacity": 600_000_010},
        {"compression": 1e6, "capacity": 6_000_010, "merged": 6_000_000},
        {"capacity": 1 << 40, "merged": 1 << 39},
        *({name: value} for name in ("merged", "unmerged") for value in (2, 611, (1 << 64) - 1)),
        *({name: math.nan} for name in ("least", "greatest", "weight", "unmerged_weight")),
        *({"means": [5.0, value, 7.0]} for value in (math.nan, math.inf, 4.0)),
        *({"weights": [1.0, value, 1.0]} for value in (math.nan, -1.0, 1.5, 2.0, 1e19)),
        {"weights": [2.0**62] * 3, "weight": 3 * 2.0**62},
        {"means": [7.0, 6.0, 5.0]},
        {"least": -math.inf},
    ],
    ids=str,
)
def test_an_inconsistent_dump_changes_nothing(changes):
    shard = built_by("SET key old")
    before = shard.keyspace.used_memory
    assert not restore(shard, payload(**changes))
    assert (ask(shard, "GET", "key"), shard.keyspace.used_memory) == (b"old", before)


def test_a_damaged_dump_is_refused_or_usable():
    draw, shard, accepted = Random(0), Shard(), 0
    odd = [0.0, 1.0, 2.0, 6.5, 1e308, -1e308, 5e-324, 2.0**53, 2.0**61, math.nan]
    for _ in range(scaled(400, 20_000)):
        means = sorted(draw.choices(odd, k=draw.choice([0, 1, 2, 3, 3, 15, 16, 17])))
        weights = draw.choices([0.0, 1.0, 1.0, 2.0, 3.0, 1e9, 2.0**59], k=len(means))
        sizes = {"compression": 1.0, "capacity": 16, "merged": len(means)}
        ends = {"least": min([-1.0, *means]), "greatest": max([7.0, *means])}
        data = payload(**sizes, **ends, weight=float(sum(weights)), means=means, weights=weights)
        if draw.random() < 0.5:
            data = damaged(draw, draw.choice([data, DUMP])[:-10], 10) + data[-10:]
        if restore(shard, data):
            accepted += 1
            for _ in range(2):
                assert all(0 <= one <= 1 for one in numbers(shard, "CDF", *odd[:-1]) if one == one)
                numbers(shard, "QUANTILE", 0, draw.random(), 1)
                numbers(shard, "REVRANK", *odd[:-1])
                shard.call("TDIGEST.ADD", "key", *draw.choices(odd[:-1], k=20))
                shard.call("TDIGEST.MERGE", "key", 1, "key")
                shard.keyspace.check()
            assert restore(shard, ask(shard, "DUMP", "key"))
    assert accepted > 50


def test_a_lone_observation_is_found_and_survives_the_dump_of_an_older_redis():
    lone = {"greatest": 5.0, "merged": 0, "unmerged": 1, "weight": 0.0, "unmerged_weight": 1.0}
    restored = Shard()
    assert restore(restored, payload(**lone, means=[], weights=[]))
    for shard in built_by("TDIGEST.CREATE key; TDIGEST.ADD key 5"), restored:
        assert numbers(shard, "QUANTILE", 0, 0.9) == [5, 5]
        assert numbers(shard, "CDF", 4, 5, 6) == [0, 0.5, 1]
        assert numbers(shard, "RANK", 4, 5, 6) == [-1, 0, 1]
        assert ask(shard, "TDIGEST.TRIMMED_MEAN", "key", 0.1, 0.9) == b"5"
    # Redis loaded that dump, and added 6 and 7.
    assert restore(restored, payload(means=[0.0, 6.0, 7.0], weights=[0.0, 1.0, 1.0]))
    assert info(restored)["Observations"] == 3
    assert numbers(restored, "QUANTILE", 0, 1) == [5, 7]


@pytest.mark.parametrize(
    "line",
    [
        *(f"CREATE new COMPRESSION {n}" for n in (1_000_001, 2**31, 10**17, 10**20, "nan")),
        "CREATE new 100",
        *(f"ADD key 1 2 {value}" for value in ("x", "nan", "-inf", "1e999")),
        "MERGE key 1 key COMPRESSION 1000001",
        "MERGE key 2 key missing OVERRIDE",
        "MERGE new 2 new new",
        f"MERGE key {2**63 - 1} key",
        "MERGE key 1 key COMPRESSION",
    ],
)
def test_bad_input_changes_nothing(line):
    shard, log = logged(built_by("TDIGEST.CREATE key; TDIGEST.ADD key 5 7 6"))
    before = dumps(shard), shard.keyspace.used_memory
    assert shard.call(*f"TDIGEST.{line}".split()).startswith(b"-ERR")
    assert (dumps(shard), shard.keyspace.used_memory) == before
    assert not log.text


def test_a_large_digest_takes_its_memory_as_it_fills():
    shard, model = built_by("TDIGEST.CREATE key COMPRESSION 1000000"), range(70_000)
    assert shard.keyspace.memory_usage(0, b"key") < 1 << 20
    (undo := Undo(shard.keyspace)).begin()
    for is_kept in False, True:
        for start in model[::10_000]:
            ask(shard, "TDIGEST.ADD", "key", *[start] * 10_000)  # duplicates sort in linear time
        if not is_kept:
            undo.put_back()
    ask(shard, "COPY", "key", "copy")
    assert restore(shard, bulk(call_in(shard.context, "DUMP", "copy")))
    assert numbers(shard, "QUANTILE", 0, 0.5, 1) == [0, 30_000, 60_000]
    assert info(shard)["Observations"] == len(model)
    shard.keyspace.check()


def test_merging_keeps_the_destination_s_observations_and_compression():
    shard = built_by(
        "TDIGEST.CREATE key COMPRESSION 50; TDIGEST.ADD key 1; "
        "TDIGEST.CREATE source COMPRESSION 200; TDIGEST.ADD source 2 3"
    )
    for options, wanted in ("", (50, 3)), ("COMPRESSION 70", (70, 5)), ("OVERRIDE", (200, 2)):
        ask(shard, "TDIGEST.MERGE", "key", 1, "source", *options.split())
        assert (info(shard)["Compression"], info(shard)["Observations"]) == wanted


def test_merging_a_digest_into_itself_stops_before_its_weight_overflows():
    shard = built_by("TDIGEST.CREATE key COMPRESSION 1; TDIGEST.ADD key 1 2 3")
    replies = [shard.call("TDIGEST.MERGE", "key", 1, "key") for _ in range(63)]
    assert replies == [b"+OK\r\n"] * 61 + [b"-ERR T-Digest: overflow detected\r\n"] * 2
    assert info(shard)["Observations"] == 3 << 61
    assert restore(shard, ask(shard, "DUMP", "key"))
    assert numbers(shard, "QUANTILE", 0, 1) == [1, 3]


def test_compression_ends_when_the_weights_round_to_more_than_their_total():
    shard, weights = new_shard(), [2.0**60, 2.0**59 + 384, 2.0**59 + 256]
    total = float(sum(map(int, weights)))
    assert restore(shard, payload(compression=1.0, capacity=16, weight=total, weights=weights))
    ask(shard, "TDIGEST.ADD", "key", *range(10, 40))
    assert info(shard)["Observations"] == sum(map(int, weights)) + 30
    shard.keyspace.check()


def test_extreme_values_give_finite_estimates():
    shard = built_by("TDIGEST.CREATE key COMPRESSION 5")
    ask(shard, "TDIGEST.ADD", "key", *[1.7e308, -1.7e308] * 100)
    assert all(map(math.isfinite, numbers(shard, "QUANTILE", *FRACTIONS)))
    assert all(0 <= one <= 1 for one in numbers(shard, "CDF", -1e308, 0, 1.6e308))
    shard.keyspace.check()
