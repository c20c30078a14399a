"""Compares time series with a model, and tests rollbacks, snapshots and corrupt input."""

from __future__ import annotations

import statistics
import struct
from random import Random

import pytest

from persistence.rdb.dump import as_restore
from persistence.snapshot.snapshot import Snapshot
from shards.execution.undo.undo import Undo
from shards.keyspace.eviction import Evictor
from shards.migration.sizing import measure_slot
from shards.series_tables.links import renew_marks
from tests.property.test_bloom import damaged
from tests.property.test_moving_values import Logged, digests
from tests.property.test_sketches import replay
from tests.support.datasets import ask
from tests.support.resp_client import encode
from tests.support.shard import Shard, call_in
from tests.support.sides import Pair
from tests.support.slots import slot
from tests.support.snapshots import digest, load
from tests.support.soak import scaled

TIME_MAX = 2**63 - 1
POLICIES = {
    "FIRST": lambda old, new: old,
    "LAST": lambda old, new: new,
    "MIN": min,
    "MAX": max,
    "SUM": lambda old, new: old + new,
}
AGGREGATORS = {
    "min": min,
    "max": max,
    "sum": sum,
    "avg": statistics.fmean,
    "count": len,
    "first": lambda values: values[0],
    "last": lambda values: values[-1],
    "range": lambda values: max(values) - min(values),
    "var.p": statistics.pvariance,
    "std.s": lambda values: statistics.stdev(values) if len(values) > 1 else 0,
}
# RedisTimeSeries's DUMP of the series in the test that uses it
DUMPED = bytes.fromhex(
    "07814d20c1f9360f100805036b657902000230020202800020000004555555555555054002090202020002000400"
    "000000000000000201050161050162020002020230020602416a0200020002800001312d02800000f12d02813ffa"
    "aaaaaaaaaaab020b020005c329300385455f55600009fdcf6f15fc180f2fbaaa6000023eb55760160755e5c3cd05"
    "00c8ff600002010000023002030240ca02814000000000000000028000044580028000200000028000136f090281"
    "4005555555555555020d020105c31f3007dfdd1202c02e5e55400007f5931c5900b8c5ff6000010300e00a000100"
    "00000b00181533ba267559fc"
)


@pytest.fixture(autouse=True)
def forget_marks():
    """After each test, clear the process-wide record of which keys have compaction rules.

    Otherwise later simulated servers in this process would assume that keys with the same names
    have rules too.
    """
    yield
    renew_marks()


def samples(shard, *words):
    return [(int(time), float(value)) for time, value in ask(shard, *words)]


def buckets(model, aggregator, duration, alignment=0):
    found = {}
    for time, value in sorted(model.items()):
        found.setdefault(max(time - (time - alignment) % duration, 0), []).append(value)
    return [(time, AGGREGATORS[aggregator](values)) for time, values in found.items()]


def assert_close(found, expected):
    assert [time for time, _ in found] == [time for time, _ in expected]
    assert [value for _, value in found] == pytest.approx([one for _, one in expected], abs=1e-4)


def any_double(draw):
    value = struct.unpack("d", draw.randbytes(8))[0]
    return value if abs(value) < 1e300 else 0.0


def random_write(draw, model):
    """Apply a random TS.ADD or TS.DEL to `model`, and return the command."""
    last = max(model, default=0)
    if draw.random() < 0.06:
        start = draw.randrange(last + 2)
        end = start + draw.choice([0, 5, 60, 400])
        for time in [time for time in model if start <= time <= end]:
            del model[time]
        return ["TS.DEL", "key", start, end]
    time = last + draw.choice([1, 1, 3, 40]) if draw.random() < 0.7 else draw.randrange(last + 1)
    value, policy = draw.randrange(-400, 400) / 8, draw.choice(list(POLICIES))
    model[time] = POLICIES[policy](model[time], value) if time in model else value
    return ["TS.ADD", "key", time, value, "ON_DUPLICATE", policy]


def with_rules(encoding="COMPRESSED", *options):
    shard = Shard()
    ask(shard, "TS.CREATE", "key", "CHUNK_SIZE", 64, "ENCODING", encoding, *options)
    for name in (*AGGREGATORS, "twa"):
        ask(shard, "TS.CREATE", name, "CHUNK_SIZE", 48)
        ask(shard, "TS.CREATERULE", "key", name, "AGGREGATION", name, 25, 7)
    return shard


@pytest.mark.parametrize("encoding", ["COMPRESSED", "UNCOMPRESSED"])
@pytest.mark.parametrize("seed", range(scaled(1, 20)))
def test_samples_queries_and_rules_match_a_model(encoding, seed):
    draw, shard, model = Random(seed), with_rules(encoding), {}
    for _ in range(30):
        for _ in range(10):
            ask(shard, *random_write(draw, model))
        shard.keyspace.check()
        assert samples(shard, "TS.RANGE", "key", "-", "+") == sorted(model.items())
        name, duration = draw.choice(list(AGGREGATORS)), draw.choice([1, 10, 77])
        start, end = sorted(draw.randrange(max(model, default=0) + 9) for _ in range(2))
        part = {time: value for time, value in model.items() if start <= time <= end}
        query = ["key", start, end, "ALIGN", 3, "AGGREGATION", name, duration]
        expected = buckets(part, name, duration, 3)
        assert_close(samples(shard, "TS.RANGE", *query), expected)
        assert_close(samples(shard, "TS.REVRANGE", *query, "COUNT", 4), expected[::-1][:4])
        expected = buckets(model, name, 25, 7)
        assert_close(samples(shard, "TS.RANGE", name, "-", "+"), expected[:-1])
        assert_close(samples(shard, "TS.RANGE", name, "-", "+", "LATEST"), expected)


@pytest.mark.parametrize("seed", range(scaled(1, 20)))
def test_any_timestamp_and_value_survive_compression_and_both_protocols(seed):
    draw, shard = Random(seed), Shard()
    times = {0, TIME_MAX, *(draw.getrandbits(draw.randint(1, 63)) for _ in range(600))}
    kinds = [any_double, Random.random, lambda draw: round(draw.uniform(0, 1e9), 3)]
    added = [(time, draw.choice(kinds)(draw)) for time in sorted(times)]
    ask(shard, "TS.CREATE", "key", "CHUNK_SIZE", 256)
    ask(shard, "TS.MADD", *(word for sample in added for word in ("key", *sample)))
    ask(shard, "RESTORE", "copy", 0, ask(shard, "DUMP", "key"))
    shard.keyspace.check()
    assert samples(shard, "TS.RANGE", "copy", "-", "+") == added
    for (_, text), (_, value) in zip(ask(shard, "TS.RANGE", "key", "-", "+"), added, strict=True):
        assert significant_digits(text.decode()) == significant_digits(repr(value))


def significant_digits(text):
    return text.lower().partition("e")[0].replace(".", "").strip("-0")


def test_the_same_commands_give_what_a_dump_of_redis_holds():
    built, restored = Shard(), Shard()
    ask(built, "TS.CREATE", "key", "CHUNK_SIZE", 48, "DUPLICATE_POLICY", "LAST", "LABELS", "a", "b")
    ask(built, "TS.MADD", *(word for n in range(9) for word in ("key", n**7, n / 3)))
    ask(restored, "RESTORE", "key", 0, DUMPED)
    assert digest(restored) == digest(built)


@pytest.mark.parametrize("options", [(), ("RETENTION", 150)], ids=["forever", "retention"])
@pytest.mark.parametrize("seed", range(scaled(1, 10)))
def test_snapshots_and_rollbacks_keep_the_earlier_state(options, seed):
    draw, shard, model = Random(seed), with_rules("COMPRESSED", *options), {}
    undo = Undo(shard.keyspace)
    others = [
        [("TS.ALTER", "key", "LABELS", "a", "other")],
        [("RENAME", "key", "new"), ("TS.ADD", "new", 0, 1), ("RENAME", "new", "key")],
        [("RENAME", "sum", "new")],
        [("TS.DELETERULE", "key", "max")],
        [("TS.DEL", "key", "-", "+")],
        [("DEL", "key")],
    ]
    ask(shard, "TS.ALTER", "key", "LABELS", "a", "b")
    for turn in range(12):
        before, pieces = digest(shard), []
        snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
        undo.begin()
        scratch = dict(model)
        for words in [random_write(draw, scratch) for _ in range(15)] + others[turn % len(others)]:
            shard.call(*words)
        undo.put_back()
        assert digest(shard) == before
        assert ask(shard, "TS.QUERYINDEX", "a=(b,other)") == [b"key"]
        for _ in range(30):
            shard.call(*random_write(draw, model))
        assert snapshot.step(0)
        assert digest(load(b"".join(pieces))) == before
        shard.keyspace.check()


@pytest.mark.parametrize("encoding", ["COMPRESSED", "UNCOMPRESSED"])
def test_a_damaged_value_is_refused_or_usable(encoding):
    draw, shard, model = Random(0), with_rules(encoding, "LABELS", "a", "b"), {}
    for _ in range(25):
        ask(shard, *random_write(draw, model))
    shard.context.settings.skip_checksum_validation = True
    shard.context.settings.rdbcompression = False
    dumps = [as_restore(shard.context, b"key")[3], ask(shard, "DUMP", "key")]  # with rules, without
    outcomes = set()
    for _ in range(scaled(400, 20_000)):
        dump = draw.choice(dumps)
        payload = damaged(draw, dump[:-10], 10) + dump[-10:]
        outcomes.add(reply := shard.call("RESTORE", "key", 0, payload, "REPLACE")[:1])
        if reply == b"+":
            shard.call("TS.INFO", "key", "DEBUG")
            shard.call("TS.MRANGE", "-", "+", "AGGREGATION", "twa", 9, "FILTER", "a=b")
            shard.call("TS.GET", "avg", "LATEST")
            for _ in range(3):
                assert b"internal" not in shard.call(*random_write(draw, dict(model))).lower()
            shard.keyspace.check()
    assert outcomes == {b"+", b"-"}


def test_a_rollback_does_not_copy_a_large_series():
    shard = replay(Shard(), b"".join(encode("TS.ADD", "key", n, n / 7) for n in range(30_000)))
    undo, size, before = Undo(shard.keyspace), shard.keyspace.used_memory, digest(shard)
    undo.begin()
    ask(shard, "TS.ADD", "key", 30_000, 1)
    ask(shard, "TS.ADD", "key", 5, 1, "ON_DUPLICATE", "LAST")
    assert shard.keyspace.used_memory < size + int(ask(shard, "MEMORY", "USAGE", "key")) // 10
    undo.put_back()
    assert digest(shard) == before


@pytest.mark.parametrize("encoding", ["COMPRESSED", "UNCOMPRESSED"])
def test_a_large_series_moves_and_is_logged_in_pieces(encoding):
    pair, log, sizes = Pair(), Logged(), []
    source, record = pair.source.shard, log.record
    log.record = lambda *fields: (sizes.append(len(fields[-1])), record(*fields))
    pair.target.shard.context.effects.attach(log)
    ask(source, "TS.CREATE", "k", "ENCODING", encoding, "RETENTION", 50_000, "LABELS", "a", "b")
    ask(source, "TS.CREATE", "{k}sum")
    replay(source, encode("TS.CREATERULE", "k", "{k}sum", "AGGREGATION", "sum", 1000))
    replay(source, b"".join(encode("TS.ADD", "k", n, n / 7) for n in range(60_000)))
    ((size, _, *indivisible, _, _),) = measure_slot(source.keyspace, slot(b"k"))
    assert max(indivisible) < size // 100  # or an automatic resize would give up
    wanted = digests(pair.source)
    pair.begin()
    pair.copy()
    pair.flip()
    assert max(sizes) < size // 5
    assert digests(log.loaded(pair.target, {})) == digests(pair.target) == wanted
    assert ask(pair.target.shard, "TS.QUERYINDEX", "a=b") == [b"k"]
    pair.target.shard.keyspace.check()


def test_the_largest_chunk_that_can_be_restored_may_still_grow():
    shard = Shard()
    shard.context.settings.ts_chunk_size_bytes = size = 4 << 20  # as older Redis allowed
    ask(shard, "TS.CREATE", "key", "UNCOMPRESSED")
    add = b"*4\r\n$6\r\nTS.ADD\r\n$3\r\nkey\r\n$7\r\n%d\r\n$1\r\n1\r\n"
    replay(shard, b"".join(add % (10**6 + n) for n in range(size // 16)))
    ask(shard, "TS.ADD", "key", 0, 1)
    assert call_in(shard.context, *as_restore(shard.context, b"key")[:4], "REPLACE") == b"+OK\r\n"


@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_counting_nan_does_not_change_the_other_aggregators(seed):
    draw, shard = Random(seed), Shard()
    ask(shard, "TS.CREATE", "key", "CHUNK_SIZE", 48)
    for time in sorted(draw.sample(range(400), 60)):
        ask(shard, "TS.ADD", "key", time, draw.choice(["nan", draw.randrange(50)]))
    for _ in range(100):
        start, end = sorted(draw.sample(range(420), 2))
        name, options = draw.choice(["twa", "last", "sum"]), draw.choice([[], ["EMPTY"]])
        query = [draw.choice(["TS.RANGE", "TS.REVRANGE"]), "key", start, end, "AGGREGATION"]
        alone = ask(shard, *query, name, 10, *options)
        both = {row[0]: row[1] for row in ask(shard, *query, f"{name},countall", 10, *options)}
        assert [[time, both[time]] for time, _ in alone] == alone, (query, name, options)


def test_twa_interpolates_past_nan_at_the_ends_of_the_range():
    shard = Shard()
    for sample in ((0, 0), (8, "nan"), (15, 15), (22, "nan"), (30, 30)):
        ask(shard, "TS.ADD", "key", *sample)
    assert samples(shard, "TS.RANGE", "key", 10, 20, "AGGREGATION", "twa", 10)[0] == (10, 15)
    assert samples(shard, "TS.RANGE", "key", 10, 18, "AGGREGATION", "twa", 10) == [(10, 14)]


def test_the_limit_on_empty_buckets_counts_each_series():
    shard, query = Shard(), ["-", "+", "AGGREGATION", "sum", 60, "EMPTY", "FILTER", "a=b"]
    for key in range(800):
        ask(shard, "TS.ADD", key, 0, 1, "LABELS", "a", "b")
        ask(shard, "TS.ADD", key, 86_399, 1)
    ((_, _, rows),) = ask(shard, "TS.MRANGE", *query, "GROUPBY", "a", "REDUCE", "sum")
    assert (len(rows), rows[0], rows[1]) == (1440, [b"0", b"800"], [b"60", b"0"])
    ask(shard, "TS.ADD", 0, 60 * 1_000_002, 1)
    ask(shard, "TS.DEL", 0, 1, 86_399)
    assert b"more than 1000000 empty buckets" in shard.call("TS.MRANGE", *query)


@pytest.mark.parametrize(
    ("aggregator", "version"), [("count", 8), ("countnan", 9), ("countall", 9)]
)
@pytest.mark.parametrize("frozen_bytes_min", [1, 1 << 30])
def test_a_series_has_the_oldest_encoding_that_holds_its_rules(
    aggregator, version, frozen_bytes_min
):
    shard, pieces = with_rules(), []
    ask(shard, "TS.CREATE", "counts")
    ask(shard, "TS.CREATERULE", "key", "counts", "AGGREGATION", aggregator, 10)
    ask(shard, "TS.MADD", "key", 1, "nan", "key", 2, 5)
    linked, before = as_restore(shard.context, b"key")[3], digest(shard)
    assert (linked[9], ask(shard, "DUMP", "key")[9]) == (version, 8)  # the end of the module ID
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=frozen_bytes_min)
    ask(shard, "TS.DELETERULE", "key", "counts")
    assert snapshot.step(0)
    assert b"\x03key" + linked[1:10] in b"".join(pieces)
    assert digest(load(b"".join(pieces))) == before


@pytest.mark.parametrize("policy", [b"allkeys-lru", b"allkeys-lfu"])
def test_a_destination_is_evicted_no_sooner_than_its_source(policy):
    shard = Shard()
    shard.keyspace.lfu, shard.keyspace.lfu_log_factor = policy.endswith(b"lfu"), 0
    shard.keyspace.lfu_decay_minutes = 1
    evictor = Evictor(shard.keyspace)
    evictor.configure(policy, 10)
    for name in (*(f"busy{n}" for n in range(20)), *(f"idle{n}" for n in range(20))):
        ask(shard, "TS.CREATE", f"{name}:sum")
        ask(shard, "TS.CREATE", name)
        ask(shard, "TS.CREATERULE", name, f"{name}:sum", "AGGREGATION", "sum", 10**9)
        ask(shard, "TS.ADD", name, 0, 1)
    shard.now_ms += 600_000
    for n in range(400):
        ask(shard, "SET", f"cached{n}", 1)
    for time in range(1, 30):
        shard.now_ms += 1000
        ask(shard, "TS.MADD", *(word for n in range(20) for word in (f"busy{n}", time, 1)))
    for _ in range(300):
        assert evictor.evict()
    assert (len(ask(shard, "KEYS", "busy*")), ask(shard, "KEYS", "idle*")) == (40, [])


def test_empty_reports_first_and_last_buckets_that_have_only_nan():
    shard = Shard()
    for sample in ((5, "nan"), (15, 3), (25, "nan")):
        ask(shard, "TS.ADD", "key", *sample)
    query = ["TS.RANGE", "key", "-", "+", "AGGREGATION", "sum", 10]
    assert samples(shard, *query, "EMPTY") == [(0, 0), (10, 3), (20, 0)]
    assert samples(shard, *query) == [(10, 3)]


@pytest.mark.parametrize("encoding", ["COMPRESSED", "UNCOMPRESSED"])
@pytest.mark.parametrize("values", [[1], [1] * 20 + [2.5], [1, 2.5, -1e9, 0.1]], ids=len)
@pytest.mark.parametrize("is_shuffled", [False, True])
def test_a_chunk_has_the_same_bits_whatever_the_order_of_its_samples(encoding, values, is_shuffled):
    draw, dumps = Random(1), []
    added = [(1000 * n + (n % 50 == 0), draw.choice(values)) for n in range(1, 250)]
    late = draw.sample(added, len(added)) if is_shuffled else added[::-1]
    for order in added, [*[(time, 7) for time, _ in late[::9]], *late]:
        shard = Shard()
        ask(shard, "TS.CREATE", "key", "ENCODING", encoding, "DUPLICATE_POLICY", "LAST")
        ask(shard, "TS.MADD", *(word for sample in order for word in ("key", *sample)))
        shard.keyspace.check()
        assert samples(shard, "TS.RANGE", "key", "-", "+") == added
        dumps.append(ask(shard, "DUMP", "key"))
    assert dumps[0] == dumps[1]
