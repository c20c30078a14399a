"""Clients notice nothing when `shards auto` adds or removes shards."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.replies import elements
from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, info
from tests.support.resp_client import encode, parse
from tests.support.shapes import reshape

pytestmark = pytest.mark.extended

COUNTS = (3, 1)
KEYS = [b"key:%d" % at for at in range(600)]
ALLOCATOR_NOISE_BYTES = 32 << 10
"""The same keys can use a few kilobytes more or less after they are reallocated."""
LIBRARY = (
    "#!lua name=l\nredis.register_function('f', function(k) return redis.call('GET', k[1]) end)"
)


def values(node):
    return [one.value for one in node.value]


@pytest.fixture
def server(own_server):
    server = own_server(shards=0, workers=2, extra=("--slowlog-log-slower-than", "0"))
    call(server, "DEBUG", "POPULATE", len(KEYS))
    return server


def test_the_state_of_connections_survives(server):
    for count in COUNTS:
        some = KEYS[:8]
        with server.client() as client, server.client(resp=3) as tracker:
            waiters = [server.client() for _ in some]
            watchers = [server.client() for _ in some]
            for key, waiter, watcher in zip(some, waiters, watchers, strict=True):
                waiter.send(encode("BLPOP", b"list:" + key, 0))
                assert watcher.call("WATCH", key) == OK
            await_info(server, "clients", blocked_clients=len(some))
            tracker.call("CLIENT", "TRACKING", "ON")
            tracker.call("MGET", *some)
            cursor, page = parse(client.call("SCAN", 0, "COUNT", 250)).value
            seen = values(page)

            reshape(server, count)

            while cursor.value != b"0":
                cursor, page = parse(client.call("SCAN", cursor.value, "COUNT", 50)).value
                seen += values(page)
            assert set(seen) == set(KEYS)
            for at, (key, waiter, watcher) in enumerate(zip(some, waiters, watchers, strict=True)):
                client.call("RPUSH", b"list:" + key, "x")
                assert waiter.read_reply().endswith(b"\r\nx\r\n")
                if at % 2:
                    client.call("SET", key, "changed")
                replies = watcher.pipeline([("MULTI",), ("PING",), ("EXEC",)])
                assert replies[-1] == (b"*-1\r\n" if at % 2 else b"*1\r\n+PONG\r\n")
                waiter.close()
                watcher.close()
            pushes = b""
            while not all(b"\n%b\r" % key in pushes for key in some[1::2]):
                pushes += tracker.read_reply()


def test_broadcast_tracking_covers_new_shards(server):
    with server.client(resp=3) as tracker:
        tracker.call("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "key:")
        for count in COUNTS:
            reshape(server, count)
            for key in KEYS[:8]:
                call(server, "SET", key, count)
                while (push := tracker.read_reply()).endswith(b"_\r\n"):
                    pass  # a departing shard invalidates everything
                assert push.endswith(b"invalidate\r\n" + encode(key))


def test_subscribers_miss_nothing(server):
    with server.client() as plain, server.client() as sharded:
        plain.pipeline(("SUBSCRIBE", key) for key in KEYS[:8])
        sharded.pipeline(("SSUBSCRIBE", key) for key in KEYS[:8])
        for count in COUNTS:
            reshape(server, count)
            for key in KEYS[:8]:
                assert call(server, "PUBLISH", key, "m") == call(server, "SPUBLISH", key, "m")
                assert plain.read_reply() == encode("message", key, "m")
                assert sharded.read_reply() == encode("smessage", key, "m")


def test_scripts_functions_and_search_cursors_survive(server):
    with server.client() as client:
        client.call("FUNCTION", "LOAD", LIBRARY)
        client.call("FT.CREATE", "idx", "PREFIX", 1, "doc:", "SCHEMA", "n", "NUMERIC", "SORTABLE")
        client.pipeline(("HSET", f"doc:{at}", "n", at) for at in range(60))
        digests = []
        for count in COUNTS:
            for key in KEYS[:6]:  # each is cached by the shard that runs it
                text = b"redis.call('GET', KEYS[1]) return 1 -- %d %b" % (count, key)
                assert client.call("EVAL", text, 1, key) == b":1\r\n"
                digests.append(parse(client.call("EVAL", "return redis.sha1hex(ARGV[1])", 0, text)))
            digests.append(parse(client.call("SCRIPT", "LOAD", f"return 1 -- {count}")))
            query = "FT.AGGREGATE", "idx", "*", "LOAD", 1, "n", "WITHCURSOR", "COUNT", 7
            page, cursor = parse(client.call(*query)).value
            rows = page.value[1:]

            reshape(server, count)

            while int(cursor.value):
                page, cursor = parse(client.call("FT.CURSOR", "READ", "idx", cursor.value)).value
                rows += page.value[1:]
            assert sorted(int(values(row)[1]) for row in rows) == list(range(60))
            assert client.call("FT.SEARCH", "idx", "*", "LIMIT", 0, 0) == b"*1\r\n:60\r\n"
            calls = [("EVALSHA", one.value, 1, key) for one in digests for key in KEYS[:6]]
            assert set(client.pipeline(calls)) == {b":1\r\n"}
            assert all(r[:1] == b"$" for r in client.pipeline(("FCALL", "f", 1, k) for k in KEYS))


def test_counters_and_the_slow_log_include_removed_shards(server):
    reshape(server, 3)
    with server.client() as client:
        client.pipeline([("CONFIG", "RESETSTAT"), ("SLOWLOG", "RESET")])
        client.pipeline(("GET", key) for key in KEYS[:50])
        client.pipeline(("APPEND", key, "x") for key in KEYS[:20])
        reshape(server, 1)
        found = info(server, "everything")
        assert found["keyspace_hits"] == "50"
        assert found["cmdstat_get"].startswith("calls=50,")
        assert int(found["total_commands_processed"]) >= 70
        assert found["rdb_changes_since_last_save"] == "20"
        assert b"calls\r\n:50\r\n" in client.call("LATENCY", "HISTOGRAM", "get")
        assert sum(b"APPEND" in one for one in elements(client.call("SLOWLOG", "GET", -1))) == 20


def test_health_checks_and_waitaof_see_no_shard_start_or_stop(own_server):
    server = own_server(shards=0, workers=1, extra=("--appendonly", "yes"))
    with ThreadPoolExecutor(1) as pool, server.client() as client:
        resizing = pool.submit(lambda: [reshape(server, count) for count in (4, 1)])
        while not resizing.done():
            text = client.call("INFO", "persistence", "shards")
            assert (b"\nloading:0" in text, b"state=down" in text) == (True, False), text
            assert client.pipeline([("INCR", "n"), ("WAITAOF", 1, 0, 0)])[1].startswith(b"*2\r\n:1")
        resizing.result()


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl"])
def test_a_full_cache_evicts_nothing(own_server, policy):
    server = own_server(shards=0, workers=1, extra=("--maxmemory-policy", policy))
    script = "for i=1,20000 do redis.call('SET', 'k'..i, string.rep('v', 200), 'EX', 9999) end"
    call(server, "EVAL", script, 0)
    until(lambda: call(server, "DBSIZE") == b":20000\r\n")
    used = int(info(server, "memory")["used_memory"])
    assert call(server, "CONFIG", "SET", "maxmemory", used + ALLOCATOR_NOISE_BYTES) == OK
    for count in COUNTS:
        reshape(server, count)
        assert call(server, "SET", "k1", "v" * 200, "KEEPTTL") == OK
        assert (info(server, "stats")["evicted_keys"], call(server, "DBSIZE")) == (
            "0",
            b":20000\r\n",
        )
