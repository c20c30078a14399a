"""KEYS, flushes and time series queries on enough data for them to run in the background."""

from __future__ import annotations

import time

import pytest

from tests.support import durable, replicas
from tests.support.patience import until
from tests.support.resp_client import encode, parse
from tests.support.servers import Configuration

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

OK = b"+OK\r\n"
NAMES = sorted(b"a-key-with-a-long-name:%d" % n for n in range(60_000))
SLOW_PATTERN = "*?" * 8 + "[" + "x" * 300 + "]"


def fill(client):
    assert client.call("MSET", *(word for name in NAMES for word in (name, "v" * 64))) == OK
    time.sleep(0.25)  # the workers learn of the size from the shards' cron


def keys_in(reply):
    return sorted(key.value for key in parse(reply).value)


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def server(request, server_pool):
    server = server_pool.get(Configuration(shards=request.param, workers=1))
    with server.client() as client:
        fill(client)
    return server


def test_keys_keeps_its_place_in_a_pipeline(server):
    few = "KEYS", "*:5999?"
    calls = [("KEYS", "*"), ("DEL", NAMES[0]), few, ("SET", "b:59990", 1), few, few, few]
    block = [("MULTI",), few, ("EXEC",)]
    with server.client(timeout=30) as client:
        replies = client.pipeline([*calls, ("FLUSHDB",), few, *block])
    assert keys_in(replies[0]) == NAMES
    assert [len(keys_in(replies[at])) for at in (2, 4, 5, 6, 8)] == [10, 11, 11, 11, 0]
    assert replies[-1] == b"*1\r\n*0\r\n"


def test_others_are_served_during_keys_which_ends_with_its_client(server):
    with server.client() as reader, server.client() as other:
        other.call("CONFIG", "RESETSTAT")
        number = int(reader.call("CLIENT", "ID")[1:])
        reader.send(encode("KEYS", SLOW_PATTERN) * 3)
        for _ in range(2):
            assert other.call("MGET", "a", "b", "c") == b"*3\r\n" + b"$-1\r\n" * 3
        assert other.call("CLIENT", "KILL", "ID", number) == b":1\r\n"
        assert reader.read_to_end() == b""
        assert keys_in(other.call("KEYS", NAMES[5])) == [NAMES[5]]
        until(lambda: replicas.info(server, "commandstats")["cmdstat_keys"].startswith("calls=1,"))


@pytest.mark.parametrize(
    ("database", "flush"), [(0, ("FLUSHALL",)), (1, ("FLUSHALL",)), (0, ("FLUSHDB", "SYNC"))]
)
def test_a_synchronous_flush_replies_once_the_background_thread_is_done(server, database, flush):
    with server.client() as client:
        client.call("SELECT", database)
        client.call("CONFIG", "RESETSTAT")
        assert client.call(*flush) == OK
        memory = client.call("INFO", "memory")
    assert b"lazyfree_pending_objects:0\r\n" in memory
    assert b"lazyfreed_objects:%d\r\n" % server.configuration.shards in memory


@pytest.mark.parametrize("aof", ["yes", "no"])
def test_a_large_flush_of_one_shard_is_durable_and_replicated(own_server, aof):
    primary = own_server(shards=1, extra=("--appendonly", aof, "--save", "3600 1"))
    replica = own_server(shards=2)
    replicas.follow(replica, primary)
    with primary.client() as client:
        fill(client)
        assert client.pipeline([("SAVE",), ("FLUSHALL",), ("SET", "after", 1)]) == [OK] * 3
        replicas.await_sync(primary, replica)
        assert durable.digest(replica) == durable.digest(primary)
        assert client.call("DEBUG", *(["LOADAOF"] if aof == "yes" else ["RELOAD", "NOSAVE"])) == OK
        assert client.call("DBSIZE") == b":%d\r\n" % (aof == "yes")


def test_a_very_large_reply_arrives_whole_and_in_its_place(server):
    values = [bytes([65 + n]) * 1_000_003 for n in range(35)]
    with server.client(timeout=30) as client:
        client.pipeline([("RPUSH", "list", value) for value in values])
        replies = client.pipeline([("LLEN", "list"), ("LRANGE", "list", 0, -1), ("DEL", "list")])
    assert replies == [b":35\r\n", encode(*values), b":1\r\n"]


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def series(request, server_pool):
    server = server_pool.get(Configuration(shards=request.param, workers=1))
    with server.client() as client:
        adds = [
            ("TS.ADD", f"s{n}", n % 5, n, "LABELS", "all", 1, "mod", n % 7) for n in range(3000)
        ]
        for at in range(0, len(adds), 500):
            client.pipeline(adds[at : at + 500])
    return server


@pytest.mark.parametrize("resp", [2, 3])
def test_queries_of_many_series_answer_as_inside_a_transaction(series, resp):
    queries = [
        "TS.QUERYINDEX all=1 mod!=2",
        "TS.MGET LATEST WITHLABELS FILTER all=1",
        "TS.MREVRANGE 1 3 WITHLABELS EXCLUDEEMPTY FILTER all=1",
        "TS.MRANGE - + COUNT 2 FILTER all=1 GROUPBY mod REDUCE avg",
        "TS.MRANGE - + FILTER all=1 GROUPBY missing REDUCE avg",
        "TS.MRANGE - x FILTER all=1",
    ]
    calls = [query.split() for query in queries]
    with series.client() as client:
        client.call("HELLO", resp)
        whole = client.pipeline([["MULTI"], *calls, ["EXEC"]])[-1]
        *sliced, _ = client.pipeline([*calls, ["FLUSHALL"]])
        assert client.call(*calls[0]) in (b"*0\r\n", b"~0\r\n")
    assert b"*%d\r\n" % len(calls) + b"".join(sliced) == whole


def test_a_query_of_many_series_needs_read_permission(series):
    with series.client() as client, series.client() as user:
        client.call("ACL", "SETUSER", "some", "reset", "on", "nopass", "+@timeseries", "~s299?")
        assert user.call("AUTH", "some", "any") == OK
        assert len(keys_in(user.call("TS.QUERYINDEX", "all=1"))) == 10
        assert user.call("TS.MGET", "FILTER", "all=1").startswith(b"-NOPERM")
        client.call("ACL", "DELUSER", "some")


def test_others_are_served_during_a_query_which_ends_with_its_client(series):
    query = "TS.MRANGE - + AGGREGATION max 1 EMPTY FILTER all=1 GROUPBY all REDUCE sum"
    with series.client() as reader, series.client() as other:
        other.call("TS.MADD", *(word for n in range(3000) for word in (f"s{n}", 5000, 1)))
        other.call("CONFIG", "RESETSTAT")
        number = int(reader.call("CLIENT", "ID")[1:])
        reader.send(encode(*query.split()) * 3)
        for _ in range(2):
            assert other.call("TS.ADD", "s1", "*", 1, "ON_DUPLICATE", "LAST").startswith(b":")
            assert len(parse(other.call("TS.MGET", "FILTER", "mod=1")).value) == 429
        assert other.call("CLIENT", "KILL", "ID", number) == b":1\r\n"
        assert reader.read_to_end() == b""
        assert len(keys_in(other.call("TS.QUERYINDEX", "all=1"))) == 3000
        assert "cmdstat_ts.mrange" not in replicas.info(series, "commandstats")


def assert_disconnects(server, query):
    def disconnections():
        return int(replicas.info(server, "stats")["client_output_buffer_limit_disconnections"])

    with server.client() as reader, server.client() as other:
        before = disconnections()
        other.call("CONFIG", "SET", "client-output-buffer-limit", "normal 600kb 0 0")
        try:
            reader.send(encode(*query.split()))
            assert reader.read_to_end() == b""
        finally:
            other.call("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0")
        assert disconnections() == before + 1


def test_keys_beyond_the_output_limit_disconnects_its_client(server):
    assert_disconnects(server, "KEYS *")


@pytest.mark.parametrize("grouping", ["", "GROUPBY mod REDUCE sum"])
def test_a_query_beyond_the_output_limit_disconnects_its_client(series, grouping):
    with series.client() as client:
        client.call("TS.MADD", *(word for n in range(7) for word in (f"s{n}", 20_000, 1)))
    assert_disconnects(series, f"TS.MRANGE - + AGGREGATION max 1 EMPTY FILTER all=1 {grouping}")
