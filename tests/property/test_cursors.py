"""Tests FT.CURSOR without a server, while documents change and move between shards."""

import random

import pytest

from protocol.errors import CommandError
from protocol.reply import Reply
from shards.modules.search.aggregate import cursors, rounds, source
from shards.modules.search.query import limits
from tests.support.aggregation import Shards, named

SCHEMA = b"FT.CREATE i SCHEMA n NUMERIC body TEXT".split()
KEYS = [b"doc:%02d" % n for n in range(60)]
SORTED = "SORTBY 1 @n MAX 100"


def create(count, padding=1):
    documents = {
        key: {"n": n, "body": "cat " * (1 + n % 4), "z": "z" * padding}
        for n, key in enumerate(KEYS)
    }
    return Shards(count, SCHEMA, documents)


def start(server, pipeline, count):
    return server.call("FT.AGGREGATE", "i", "cat", *pipeline.split(), "WITHCURSOR", "COUNT", count)


def rest(server, cursor):
    rows = []
    while cursor:
        (_, *page), cursor = server.call("FT.CURSOR", "READ", "i", cursor)
        assert page or not cursor
        rows += named(page)
    return rows


@pytest.mark.parametrize("count", [1, 3])
def test_the_pages_add_up_to_the_whole_result(count, monkeypatch):
    for module, name in (
        (cursors, "BLOCK_ROWS"),
        (rounds, "BLOCK_ROWS"),
        (source, "EAGER_PAGE_ROWS"),
    ):
        monkeypatch.setattr(module, name, 4)
    server, rng = create(count), random.Random(count)
    for pipeline in [
        "",
        "LOAD *",
        "LOAD 1 z FILTER @n%20<3 APPLY @n*2 AS n",
        "FILTER 0",
        "ADDSCORES LOAD 1 __key",
        "ADDSCORES SORTBY 2 @__score DESC MAX 30 LOAD 1 n",
        "LOAD * APPLY -@n AS m SORTBY 1 @m LIMIT 5 40",
        "LOAD 1 n LIMIT 7 12",
        "GROUPBY 1 @n REDUCE TOLIST 1 @body AS bodies",
    ]:
        total, *expected = server.call("FT.AGGREGATE", "i", "cat", *pipeline.split())
        page, cursor = start(server, pipeline, size := rng.randint(1, 9))
        while cursor:
            assert page == [total, *expected[:size]]
            del expected[:size]
            assert expected
            size = rng.choice([1, 2, 3, 4, 9, 9, 17, 10**17])
            page, cursor = server.call("FT.CURSOR", "READ", "i", cursor, "COUNT", size)
        assert page == [total, *expected]


@pytest.mark.parametrize("order", ["", SORTED])
def test_pages_follow_writes_and_moved_keys(order):
    server = create(2)
    _, cursor = start(server, f"LOAD 2 __key z {order}", 10)
    for key in KEYS:
        server.write("DEL", key)
    server.shards.reverse()
    for key in [b"new", *reversed(KEYS[35:]), KEYS[0]]:  # on the other shard, with other ids
        server.write("HSET", key, "n", 0, "body", "cat", "z", "changed")
    server.shards.reverse()
    expected = KEYS[35:] if order else [*KEYS[35:], b"new"]
    rows = [(row["__key"], row["z"]) for row in rest(server, cursor)]
    assert rows == [(key, b"changed") for key in expected]


@pytest.mark.parametrize("order", ["", SORTED])
def test_an_export_may_exceed_the_limit_of_a_result(order, monkeypatch):
    server = create(2, padding=10_000)
    monkeypatch.setattr(limits, "RESULT_BYTES_MAX", 200_000)
    _, cursor = start(server, f"LOAD 2 __key z {order}", 5)
    assert server.shards[0].context.search.find(b"i").cursors.memory() < 2000
    with pytest.raises(CommandError, match="bytes of rows"):
        server.call("FT.CURSOR", "READ", "i", cursor, "COUNT", 50)
    (_, *page), _ = server.call("FT.CURSOR", "READ", "i", cursor, "COUNT", 5)
    assert [row["__key"] for row in named(page) + rest(server, cursor)] == KEYS[5:]


@pytest.mark.parametrize("order", ["", SORTED])
def test_concurrent_readers_get_different_pages(order):
    server, taken = create(2), []
    _, cursor = start(server, f"LOAD 1 __key {order}", 10)

    def overtake(request):
        if b"advance" in request[1]:
            server.before_round = lambda request: None
            taken.extend(server.call("FT.CURSOR", "READ", "i", cursor)[0][1:])

    server.before_round = overtake
    later = rest(server, cursor)
    assert len(taken) == 10
    assert [row["__key"] for row in named(taken) + later] == KEYS[10:]


def reading_ahead(shards, pipeline):
    """Return (server, cursor) for an FT.AGGREGATE cursor that has prefetched its next rows.

    It has already returned six rows. `shards` is the number of shards, and `pipeline` is the
    query's aggregation steps, as text.
    """
    server = create(shards)
    _, cursor = start(server, f"LOAD 2 __key z {pipeline}", 2)
    for _ in range(2):
        server.call("FT.CURSOR", "READ", "i", cursor)
    return server, cursor


@pytest.mark.parametrize("order", ["", SORTED])
@pytest.mark.parametrize("shards", [1, 3])
def test_an_export_reads_many_pages_at_once(shards, order, monkeypatch):
    (server, cursor), batch, counts = reading_ahead(shards, order), rounds._batch, []
    monkeypatch.setattr(rounds, "_batch", lambda *args: counts.append(args[2]) or batch(*args))
    assert [row["__key"] for row in rest(server, cursor)] == KEYS[6:]
    assert counts == [40, 200]


@pytest.mark.parametrize("order", ["", SORTED])
@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("HSET z new", (KEYS[7], b"new")),
        ("DEL", (KEYS[8], b"z")),
        ("PEXPIRE 100000", (KEYS[8], b"z")),
        ("HPEXPIRE 100000 FIELDS 1 z", (KEYS[7], None)),
    ],
)
def test_rows_that_were_read_ahead_follow_changes(shards, order, change, expected):
    server, (name, *words) = create(shards), change.split()
    if is_ttl := "EXPIRE" in name:
        server.write(name, KEYS[7], *words)
    _, cursor = start(server, f"LOAD 2 __key z {order}", 2)
    for _ in range(2):
        server.call("FT.CURSOR", "READ", "i", cursor)
    if is_ttl:
        for shard in server.shards:
            shard.executor.runner.freeze_time(shard.context.now_ms + 200_000)
    else:
        server.write(name, KEYS[7], *words)
    row = rest(server, cursor)[1]
    assert (row["__key"], row.get("z")) == expected


@pytest.mark.parametrize("order", ["", SORTED])
@pytest.mark.parametrize("shards", [1, 3])
def test_large_rows_beyond_a_page_neither_fail_it_nor_stay_in_memory(shards, order, monkeypatch):
    monkeypatch.setattr(limits, "RESULT_BYTES_MAX", 400_000)
    monkeypatch.setattr(cursors, "AHEAD_BYTES_MAX", 50_000)
    server, keys = create(shards), []
    for key in KEYS[20:]:
        server.write("HSET", key, "z", bytes(40_000))
    _, cursor = start(server, f"LOAD 2 __key z {order}", 2)
    while cursor:
        (_, *page), cursor = server.call("FT.CURSOR", "READ", "i", cursor)
        keys += [row["__key"] for row in named(page)]
        assert server.shards[0].context.search.find(b"i").cursors.memory() < 55_000
    assert keys == KEYS[2:]


def test_a_page_that_was_read_ahead_follows_the_protocol_of_its_reader():
    server, cursor = reading_ahead(1, "")
    for resp, maps in (3, 2), (3, 2), (2, 0):
        read, reply = [b"FT.CURSOR", b"READ", b"i", b"%d" % cursor], Reply(resp)
        server.shards[0].context.runner.run_arguments(read, reply)
        assert reply.take().count(b"+extra_attributes") == maps
    assert [row["__key"] for row in rest(server, cursor)] == KEYS[12:]


def test_a_read_skips_a_limited_number_of_deleted_pages():
    server = create(2)
    _, cursor = start(server, f"LOAD 1 __key {SORTED}", 1)
    for key in KEYS[:30]:
        server.write("DEL", key)
    assert server.call("FT.CURSOR", "READ", "i", cursor) == [[60], cursor]
    assert [row["__key"] for row in rest(server, cursor)] == KEYS[30:]


def test_a_read_may_take_longer_than_maxidle(monkeypatch):
    (server, cursor), batch, clock = reading_ahead(1, ""), rounds._batch, [cursors._now_ms()]
    monkeypatch.setattr(cursors, "_now_ms", lambda: sum(clock))
    monkeypatch.setattr(rounds, "_batch", lambda *args: clock.append(10**7) or batch(*args))
    for _ in range(8):
        assert server.call("FT.CURSOR", "READ", "i", cursor)[1] == cursor
    assert len(clock) > 1
    clock.append(10**7)
    with pytest.raises(CommandError, match="not found"):
        server.call("FT.CURSOR", "READ", "i", cursor)


def test_rows_that_were_read_ahead_make_room_for_a_new_cursor():
    server, opened = create(1, padding=10_000), []
    context = server.shards[0].context
    context.runner.memory_limit.configure(
        context.keyspace.used_memory + 900_000, b"noeviction", 5, 10
    )
    for _ in range(8):
        opened.append(start(server, "LOAD 1 z", 2)[1])
        for _ in range(2):
            server.call("FT.CURSOR", "READ", "i", opened[-1])
    assert context.search.find(b"i").cursors.memory() > 400_000
    assert start(server, f"LOAD 1 z APPLY upper(@z) AS y {SORTED}", 1)[1]
    assert len(rest(server, opened[0])) == 54


def test_a_cursor_that_does_not_fit_is_refused_and_none_evicts():
    server = create(1, padding=10_000)
    context = server.shards[0].context
    limit, large = context.runner.memory_limit, f"LOAD 1 z APPLY upper(@z) AS y {SORTED}"
    limit.configure(context.keyspace.used_memory + 900_000, b"allkeys-lru", 5, 10)
    _, cursor = start(server, large, 1)
    with pytest.raises(CommandError, match="OOM"):
        start(server, large, 1)
    assert all(start(server, "LOAD *", 1)[1] for _ in range(3))
    context.search.run_slice(1)
    server.write("SET", "more", bytes(600_000))
    limit.keep()
    assert limit.evictor.evicted == 0
    assert len(rest(server, cursor)) == 59
