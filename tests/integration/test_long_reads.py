"""KEYS and flushes on a dataset that is large enough for them to run in the background."""

from __future__ import annotations

import time

import pytest

from tests.support import durable, replicas
from tests.support.patience import until
from tests.support.resp_client import encode, parse
from tests.support.servers import Configuration

pytestmark = pytest.mark.usefixtures("ours_only")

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
