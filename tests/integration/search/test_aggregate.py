"""Tests FT.AGGREGATE, cursors and vector queries against a running server."""

from __future__ import annotations

import struct

import pytest

from tests.support.moving import move
from tests.support.processes import loaded_code
from tests.support.resp_client import parse
from tests.support.servers import Configuration, ServerPool

KEYS = sorted(f"item:{number}" for number in range(25))
BY_PARITY = "FT.AGGREGATE items * GROUPBY 1 @parity REDUCE SUM 1 @n AS sum"
ALL_KEYS = "FT.AGGREGATE items * LOAD 1 __key WITHCURSOR COUNT 10"


def plain(node):
    if isinstance(node.value, list | tuple):
        return [plain(child) for child in node.value]
    return node.value.decode() if isinstance(node.value, bytes) else node.value


def ask(client, line, *more):
    return plain(parse(client.call(*line.split(), *more)))


@pytest.fixture(params=[1, 3], ids=["one shard", "three shards"])
def server(request, server_pool: ServerPool):
    server = server_pool.get(Configuration(shards=request.param, workers=min(request.param, 2)))
    vector = "v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
    with server.client() as client:
        assert ask(client, f"FT.CREATE items SCHEMA parity TAG n NUMERIC {vector}") == "OK"
        for n in range(25):
            parity = ("even", "odd")[n % 2]
            client.call("HSET", f"item:{n}", "parity", parity, "n", n, "v", struct.pack("f", n))
    return server


def test_replies_in_both_protocols_and_in_transactions(server):
    rows = ["2", ["parity", "even", "sum", "156"], ["parity", "odd", "sum", "144"]]
    with server.client() as client:
        assert ask(client, BY_PARITY) == rows
        assert ask(client, "EVAL", "return redis.call(unpack(ARGV))", 0, *BY_PARITY.split()) == rows
        client.pipeline([["MULTI"], ["DEL", "item:1"], BY_PARITY.split()])
        assert ask(client, "EXEC")[1][2] == ["parity", "odd", "sum", "143"]
        assert "Could not convert" in ask(client, BY_PARITY, "APPLY", "@parity + 1", "AS", "x")
        client.call("HELLO", 3)
        assert client.call(*BY_PARITY.split(), "LIMIT", 0, 1) == (
            b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n*1\r\n"
            b"%2\r\n+extra_attributes\r\n"
            b"%2\r\n$6\r\nparity\r\n$4\r\neven\r\n$3\r\nsum\r\n$3\r\n156\r\n+values\r\n*0\r\n"
            b"+total_results\r\n:2\r\n+warning\r\n*0\r\n"
        )


def test_any_connection_can_read_a_cursor(server):
    with server.client() as first, server.client() as second, server.client() as third:
        (_, *rows), cursor = ask(first, ALL_KEYS)
        first.call("DEL", KEYS[0], KEYS[12])
        (_, *more), same = ask(second, f"FT.CURSOR READ items {cursor} COUNT 8")
        (_, *last), end = ask(third, f"FT.CURSOR READ items {cursor}")
        assert (len(rows), len(more), same, end) == (10, 8, cursor, "0")
        assert rows + more + last == [["__key", key] for key in KEYS if key != KEYS[12]]
        assert ask(first, f"FT.CURSOR READ items {cursor}") == "ERR Cursor not found"


def test_cursors_page_inside_transactions(server):
    with server.client() as client:
        cursor = ask(client, "EVAL", "return redis.call(unpack(ARGV))", 0, *ALL_KEYS.split())[1]
        read = ["FT.CURSOR", "READ", "items", cursor]
        client.pipeline([["MULTI"], ALL_KEYS.split(), ["SET", "other", 1], read, read])
        first, _, second, third = ask(client, "EXEC")
        assert [key for page, _ in (first, second, third) for _, key in page[1:]] == KEYS


@pytest.mark.parametrize("server", [3], indirect=True)
def test_cursors_survive_slot_moves(server):
    with server.client(60) as client:
        cursors = [ask(client, f"{ALL_KEYS} {s}")[1] for s in ("", "SORTBY 1 @__key MAX 99")]
        for shard, keys in (1, KEYS[10:20]), (0, KEYS[20:]):
            move(server, "0-5000", shard)
            for cursor in cursors:
                page, _ = ask(client, f"FT.CURSOR READ items {cursor}")
                assert [key for _, key in page[1:]] == keys


def test_each_page_has_the_readers_current_permissions(server):
    with server.client() as admin, server.client() as user:
        admin.call(*["ACL", "SETUSER", "limited", "on", "nopass", "+@all", "~item:*"])
        try:
            user.call("AUTH", "limited", "any")
            steps = "", "SORTBY 1 @__key MAX 99", "GROUPBY 1 @n"
            *cursors, grouped = [ask(user, f"{ALL_KEYS} {step}")[1] for step in steps]
            admin.call("ACL", "SETUSER", "limited", "resetkeys", "~item:9")
            for cursor in cursors:
                page = ask(user, f"FT.CURSOR READ items {cursor}")
                assert page == [["25", ["__key", "item:9"]], "0"]
            assert ask(user, f"FT.CURSOR READ items {grouped}") == "ERR Cursor not found"
            fused = ask(user, "FT.HYBRID items SEARCH * VSIM @v $q LOAD 1 @n PARAMS 2 q", bytes(4))
            assert fused[3] == [["n", "9"]]
        finally:
            admin.call("ACL", "DELUSER", "limited")


def test_a_hybrid_reply_follows_the_protocol(server):
    words = "FT.HYBRID items SEARCH @n==0 VSIM @v $q KNN 4 K 1 EF_RUNTIME 9 LOAD 1 @n PARAMS 2 q"
    query = [*words.split(), bytes(4)]
    with server.client() as client:
        client.call("HELLO", 3)
        start = (
            b"%4\r\n+total_results\r\n:1\r\n+results\r\n*1\r\n%1\r\n$1\r\nn\r\n$1\r\n0\r\n"
            b"+warnings\r\n*0\r\n+execution_time\r\n,"
        )
        assert client.call(*query).startswith(start)
        assert client.pipeline([["MULTI"], query, ["EXEC"]])[-1].startswith(b"*1\r\n" + start)
        assert ask(client, "EVAL", "return redis.call(unpack(ARGV))[4]", 0, *query) == [["n", "0"]]


def test_cursors_are_limited_and_end(server):
    with server.client() as client:
        idle = ask(client, ALL_KEYS, "MAXIDLE", 1)[1]
        client.is_quiet(0.01)
        assert ask(client, f"FT.CURSOR READ items {idle}") == "ERR Cursor not found"
        cursors = [ask(client, ALL_KEYS)[1] for _ in range(128)]
        assert "limit of 128 open cursors" in ask(client, ALL_KEYS)
        assert ask(client, f"FT.CURSOR DEL items {cursors[0]}") == "OK"
        assert ask(client, f"FT.CURSOR DEL items {cursors[0]}") == "ERR Cursor not found"
        assert ask(client, ALL_KEYS)[1] != "0"
        assert "'GC' is not supported" in ask(client, "FT.CURSOR GC items 0")


def test_a_user_aggregates_only_permitted_keys(server):
    with server.client() as admin, server.client() as user:
        admin.call(*["ACL", "SETUSER", "limited", "on", "nopass", "+@all", "~item:1*"])
        try:
            user.call("AUTH", "limited", "any")
            assert ask(user, "FT.AGGREGATE items * GROUPBY 0 REDUCE COUNT 0 AS n")[1] == ["n", "11"]
            foreign = ask(admin, ALL_KEYS)[1]
            assert ask(user, f"FT.CURSOR READ items {foreign}") == "ERR Cursor not found"
            own = ask(user, ALL_KEYS)[1]
            assert ask(user, f"FT.CURSOR READ items {own}") == [["11", ["__key", "item:19"]], "0"]
        finally:
            admin.call("ACL", "DELUSER", "limited")


def test_nearest_neighbours_break_ties_by_key(server):
    query = "@parity:{odd}=>[KNN 3 @v $q AS d]", "PARAMS", 2, "q", struct.pack("f", 12)
    with server.client() as client:
        assert ask(client, "FT.AGGREGATE items", *query, *["LOAD", "1", "n", "DIALECT", "2"]) == [
            "3",
            ["d", "1", "n", "11"],
            ["d", "1", "n", "13"],
            ["d", "9", "n", "15"],
        ]


def test_json_numbers_sort_as_numbers_and_vectors_may_be_several(server):
    vector = "$.v[*] AS v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2"
    by_price = "FT.AGGREGATE json * LOAD 4 $.price AS p t SORTBY 1 @p"
    with server.client() as client:
        assert ask(client, f"FT.CREATE json ON JSON SCHEMA $.t[*] AS t TAG {vector}") == "OK"
        client.call("JSON.SET", "a", "$", '{"price":10,"t":["x","y"],"v":[[9],[1]]}')
        client.call("JSON.SET", "b", "$", '{"price":9.5,"v":[[2]]}')
        client.call("JSON.SET", "out of range", "$", '{"price":1,"v":[[200]]}')
        assert ask(client, by_price) == ["2", ["p", "9.5"], ["p", "10", "t", "x"]]
        assert ask(client, by_price, "DIALECT", 3)[2] == ["p", "[10]", "t", '["x","y"]']
        nearest = "*=>[KNN 5 @v $q AS d]", "PARAMS", 2, "q", b"\0", "DIALECT", 2
        assert ask(client, "FT.AGGREGATE json", *nearest) == ["2", ["d", "1"], ["d", "4"]]


def test_workers_do_not_load_numpy(server):
    with server.client() as client:
        ask(client, ALL_KEYS)
    assert server.worker_pids()
    for pid in server.worker_pids().values():
        assert "numpy" not in loaded_code([pid])


def test_apply_skips_the_rows_after_a_limit(server):
    query = "FT.AGGREGATE items * APPLY @n*2 AS m APPLY @m+1 AS n LIMIT"
    with server.client() as client:
        client.call("HDEL", KEYS[2], "n")
        assert ask(client, query, 1, 1) == ["25", ["n", "3", "m", "2"]]
        assert client.call(*query.split(), 1, 2).startswith(b"-")
