"""A sliced query by labels returns the state at its position, whatever changes while it runs."""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest

from protocol.errors import OVERSIZE_REPLY
from shards.execution.undo.undo import Undo
from shards.modules.timeseries.labels import purge_labels
from shards.modules.timeseries.merging import merge_streams
from shards.series_tables.label_weights import reads_much, weigh
from shards.series_tables.links import renew_marks
from tests.property.test_key_listing import LONG_READ, READER
from tests.support.shard import TABLE, Shard, call_in, run
from tests.support.slots import SLOTS, slot

SERIES = 1500  # enough for slices
QUERIES = [
    "TS.QUERYINDEX kind=(a,b) group!=3",
    "TS.MGET WITHLABELS FILTER kind=a",
    "TS.MGET LATEST FILTER kind=(a,b)",
    "TS.MRANGE 2 + LATEST SELECTED_LABELS group FILTER kind=(a,b)",
    "TS.MREVRANGE - + EXCLUDEEMPTY AGGREGATION sum,max 2 FILTER kind=b",
    "TS.MRANGE - + COUNT 3 FILTER kind=(a,b) GROUPBY group REDUCE sum",
]


@pytest.fixture(autouse=True)
def forget_marks():
    yield
    renew_marks()


def begin(shard, words, resp=2):
    request = run([words], flags=LONG_READ, client=READER, transaction=(1, 0, 0), resp=resp)
    ((length, *_),) = request.commands
    request.commands[0] = length, 0, 0, TABLE.lookup([b"SHARDIS." + words[0]]), 0
    shard.send(request, worker=1)
    return shard.parts(worker=1)


def reply_in(shard, parts, words, resp=2):
    stream = b"".join(part.data for part in parts) + b"".join(iter(shard.bulk[1].fetch, None))
    if stream.startswith(b"-"):
        return stream
    pieces = []
    header = merge_streams(words[0].lower(), words, resp, [iter([stream])], pieces.append)
    return header + b"".join(pieces)


@pytest.mark.parametrize("seed", range(len(QUERIES)))
def test_the_reply_is_the_state_at_the_start(seed):
    chance, shard = Random(seed), Shard(workers=2)

    def call(*words):
        shard.executor.runner.refresh_time()
        return call_in(shard.context, *words)

    def some(count=20):
        return [f"key{chance.randrange(SERIES + 50)}" for _ in range(count)]

    def labels():
        return "LABELS", "kind", chance.choice("aab"), *("group", chance.randrange(7))

    def add(count=100):
        call("TS.MADD", *(w for key in some(count) for w in (key, chance.randrange(30), 1)))

    def each(make):
        return lambda: [call(*make(key)) for key in some()]

    def roll_back():
        undo = Undo(shard.keyspace)
        undo.begin()
        for change in (add, relabel, lambda: call("DEL", *some()), lambda: call("FLUSHALL")):
            change()
        undo.put_back()

    def move_slots_away():
        leaving = some()
        slots = {slot(key.encode()) for key in leaving}
        shard.context.own_slots = bytes(one not in slots for one in range(SLOTS))
        for key in leaving:
            shard.keyspace.delete(0, key.encode())
        shard.context.own_slots = None

    def move_in():
        for key in elsewhere:
            shard.call("MOVE", key, 0, database=1)

    def expire():
        shard.now_ms += 3
        call("EXISTS", *some(200))

    relabel = each(lambda key: ("TS.ALTER", key, *labels()))
    for n in range(SERIES):
        call("TS.CREATE", f"key{n}", "DUPLICATE_POLICY", "SUM", *labels())
    for source, destination in zip(some(300), some(300), strict=True):
        call("TS.CREATERULE", source, destination, "AGGREGATION", "sum", 10)
    add(4 * SERIES)
    for key in some(100):
        call("PEXPIRE", key, chance.randrange(1, 20))
    for key in (elsewhere := some()):
        call("MOVE", key, 1)
    shard.now_ms += 5
    words, resp = QUERIES[seed].encode().split(), 2 + seed % 2
    expected = shard.call(*words, resp=resp)
    changes = [add, relabel, roll_back, move_slots_away, move_in, expire]
    changes += [
        each(lambda key: ("DEL", key)),
        each(lambda key: ("SET", key, 1)),
        each(lambda key: ("PERSIST", key)),
        each(lambda key: ("RENAME", key, *some(1))),
        each(lambda key: ("TS.ADD", key, 99, 1, *labels())),
    ]
    parts = begin(shard, words, resp)
    assert not parts
    (reader,) = shard.executor.readers
    for change in chance.sample(changes, len(changes)):
        change()
        reader.check()
    call(*[("FLUSHALL",), ("SWAPDB", 0, 1), ("DBSIZE",)][seed % 3])
    while not parts:
        chance.choice(changes)()
        reader.check()
        parts = shard.parts(worker=1)
    assert reply_in(shard, parts, words, resp) == expected
    assert not shard.executor.has_more
    shard.keyspace.check()


@pytest.mark.parametrize("grouping", ["", " GROUPBY kind REDUCE max"])
def test_a_large_series_is_split_into_records(grouping):
    shard = Shard(workers=2)
    for key, count in (("large", 20_000), ("small", 3)):
        call_in(shard.context, "TS.CREATE", key, "LABELS", "kind", "a")
        call_in(shard.context, "TS.MADD", *(w for n in range(count) for w in (key, n, count)))
    words = f"TS.MRANGE - + WITHLABELS FILTER kind=a{grouping}".encode().split()
    parts = begin(shard, words)
    while not parts:
        parts = shard.parts(worker=1)
    assert reply_in(shard, parts, words) == call_in(shard.context, *words)


def test_an_error_in_a_series_that_is_read_early_fails_only_the_query():
    shard = Shard(workers=2)
    for n in range(SERIES):
        call_in(shard.context, "TS.ADD", f"key{n}", 0, 1, "LABELS", "kind", "a")
    call_in(shard.context, "TS.ADD", "key999", 2**40, 1)
    words = b"TS.MRANGE - + AGGREGATION sum 1 EMPTY FILTER kind=a".split()
    assert not begin(shard, words)
    assert call_in(shard.context, "DEL", "key999") == b":1\r\n"
    assert b"empty buckets" in reply_in(shard, shard.parts(worker=1), words)


@pytest.mark.parametrize("seed", range(2))
def test_the_weight_of_a_label_follows_its_series(seed):
    chance, shard, model = Random(seed), Shard(), {}
    query = [b"TS.MGET", b"FILTER", b"weighed=(%d,x)" % seed, b"other!=y"]
    before = weigh(query)
    for turn in range(80):
        key = chance.choice("abc")
        if key not in model:
            call_in(shard.context, "TS.CREATE", key, "LABELS", "weighed", seed)
        times = model.setdefault(key, set())
        if turn % 9 == 8:
            call_in(shard.context, "DEL", key)
            del model[key]
        elif turn % 4 == 3:
            call_in(shard.context, "TS.DEL", key, 0, end := chance.randrange(3000))
            times -= set(range(end + 1))
        else:
            added = chance.sample(range(3000), 150)
            call_in(shard.context, "TS.MADD", *(w for time in added for w in (key, time, 1)))
            times.update(added)
        shard.keyspace.check()
        found = {name: value - before[name] for name, value in weigh(query).items()}
        assert found["series"] == len(model)
        assert abs(found["samples"] - sum(map(len, model.values()))) <= 64 * len(model)


@pytest.mark.parametrize("grouping", ["", " GROUPBY kind REDUCE max"])
def test_a_query_stops_at_the_output_limit_and_not_before(grouping):
    shard = Shard(workers=2)
    for n in range(60):
        call_in(shard.context, "TS.ADD", f"key{n}", 0, 1, "LABELS", "kind", "a")
        call_in(shard.context, "TS.ADD", f"key{n}", 999, 1)
    words = f"TS.MRANGE - + AGGREGATION sum 1 EMPTY FILTER kind=a{grouping}".encode().split()
    whole = call_in(shard.context, *words)
    too_large = whole if grouping else OVERSIZE_REPLY
    for limit, expected in ((len(whole) + 1, whole), (len(whole) - 10, too_large)):
        shard.context.settings.client_output_buffer_limit = [(limit, 0, 0)]
        parts = begin(shard, words)
        while shard.executor.readers:
            parts += shard.parts(worker=1)
        assert reply_in(shard, parts, words) == expected


def test_purging_frees_the_index_of_deleted_series():
    shard = Shard()
    for key in "abc":
        call_in(shard.context, "TS.CREATE", key, "LABELS", "purged", 1)
    tracemalloc.start()
    try:
        for n in range(3000):
            call_in(shard.context, "TS.CREATE", n, "LABELS", "purged", 1, "id", n)
        call_in(shard.context, "DEL", *range(3000))
        full, _ = tracemalloc.get_traced_memory()
        steps = sum(iter(purge_labels, False))
        left, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert steps > 10
    assert left < full / 10
    assert call_in(shard.context, "TS.QUERYINDEX", "purged=1").startswith(b"*3\r\n")


def test_only_a_range_of_many_samples_is_a_long_read():
    shard = Shard()
    call_in(shard.context, "TS.CREATE", "0", "LABELS", "history", "long")
    call_in(shard.context, "TS.MADD", *(w for n in range(10_000) for w in ("0", n * 10, 1)))
    for n in range(1, 60):
        call_in(shard.context, "COPY", "0", n)
    call_in(shard.context, "TS.CREATE", "new", "LABELS", "history", "long")
    call_in(shard.context, "TS.MADD", *(w for n in range(99_900, 100_000) for w in ("new", n, 1)))
    for options, is_long in {
        "- +": True,
        "1000 200000": True,
        "99900 +": False,
        "- 500": False,
        "- + COUNT 5": False,
        "- + COUNT 9999": True,
        "- + COUNT 5 FILTER_BY_VALUE 7 8": True,
        "- + COUNT 5 AGGREGATION count 100": False,
        "- + AGGREGATION count 5": True,
        "- + COUNT 5 AGGREGATION avg 50000": True,
    }.items():
        words = f"TS.MRANGE {options} FILTER history=long".encode().split()
        assert reads_much(words) == is_long, options
