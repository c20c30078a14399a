"""Tests that memory usage stays within maxmemory, and what the server replies at the limit.

Replies are compared with those of redis-server. The two servers need different amounts of memory
for the same data, so limits are set relative to current usage.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator

import pytest

from tests.differential.conftest import is_72
from tests.support.patience import until
from tests.support.resp_client import RespClient, encode, parse
from tests.support.servers import Configuration, Oracle, Server, ServerPool, Shardis
from tests.support.slots import slot
from tests.support.soak import scaled

pytestmark = pytest.mark.extended

VALUE = b"v" * 1000
MIB = 1 << 20
OOM = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"


def info(client: RespClient, field: str) -> int:
    text = client.call("INFO", "everything")
    return int(text.split(field.encode() + b":")[1].split(b"\r\n")[0])


def counted(client: RespClient) -> int:
    """Return the memory usage that counts toward maxmemory, in bytes."""
    return info(client, "used_memory") - info(client, "mem_not_counted_for_evict")


def limit(client: RespClient, policy: str, room: int) -> int:
    """Set the eviction policy, and a maxmemory of `room` bytes above current usage.

    Return the new maxmemory.
    """
    client.call("CONFIG", "SET", "maxmemory-policy", policy)
    maximum = counted(client) + room
    assert client.call("CONFIG", "SET", "maxmemory", maximum) == b"+OK\r\n"
    return maximum


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def server(request: pytest.FixtureRequest, server_pool: ServerPool) -> Iterator[Server]:
    server = server_pool.get(Configuration(shards=request.param))
    yield server
    with server.client() as client:
        client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
        client.call("CONFIG", "RESETSTAT")


def at_the_limit(client: RespClient) -> list[bytes]:
    """Run a fixed list of commands with memory full and eviction off, and return their replies.

    The last reply is to a SET after maxmemory has been lifted again.
    """
    client.call("SET", "held", "x")
    client.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1)
    answers = [
        client.call(*command)
        for command in [
            ("SET", "a", "1"),
            ("GET", "held"),
            ("LPUSH", "list", "x"),
            ("MSET", "a", "1", "b", "2", "c", "3"),
            ("MULTI",),
            ("SET", "a", "1"),
            ("GET", "held"),
            ("EXEC",),
            ("MULTI",),
            ("GET", "held"),
            ("EXEC",),
            ("XADD", "stream", "*", "a", "b"),
            ("DEL", "a"),
            ("EXPIRE", "held", "100"),
            ("SUNIONSTORE", "d", "e", "f"),
            ("BLMOVE", "b", "c", "LEFT", "RIGHT", "0.01"),
            ("BRPOPLPUSH", "b", "c", "0.01"),
            ("RENAME", "held", "elsewhere"),
            ("DEL", "elsewhere"),
        ]
    ]
    client.call("CONFIG", "SET", "maxmemory", 0)
    return [*answers, client.call("SET", "a", "1")]


def test_a_full_server_answers_as_redis_does(server: Server, redis8: Oracle) -> None:
    with server.client() as ours, redis8.client() as theirs:
        assert at_the_limit(ours) == at_the_limit(theirs)


def test_a_client_whose_turn_comes_when_memory_is_full_is_refused(
    server: Server, oracle: Oracle
) -> None:
    answers = []
    for each in (server, oracle) if is_72(oracle) else (server,):  # Redis 7.0 serves it anyway
        with each.client() as client, each.client() as waits:
            client.call("RPUSH", "a", "element")
            waits.send(encode("BLMOVE", "b", "c", "LEFT", "RIGHT", 0))
            until(lambda client=client: info(client, "blocked_clients") == 1, 10)
            client.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1)
            client.call("RENAME", "a", "b")
            answers.append((waits.read_reply(), client.call("LLEN", "b")))
            client.call("CONFIG", "SET", "maxmemory", 0)
    assert set(answers) == {(OOM, b":1\r\n")}


def test_an_exec_that_was_queued_before_the_limit_is_refused_after_it(
    server: Server, oracle: Oracle
) -> None:
    answers = []
    for each in (server, oracle):
        with each.client() as client, each.client() as other:
            client.pipeline([("MULTI",), ("SET", "a", "1")])
            other.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1)
            answers.append(client.call("EXEC"))
            other.call("CONFIG", "SET", "maxmemory", 0)
    assert answers[0] == answers[1]
    assert answers[0].startswith(b"-EXECABORT")


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-random"])
@pytest.mark.parametrize("between", [("PING",), ("CONFIG", "GET", "timeout")], ids=len)
def test_a_shard_port_checks_the_limit_once_per_exec(server_pool, oracle, policy, between):
    cluster = server_pool.get(Configuration(shards=1, extra=("--cluster-enabled", "yes")))
    block = [
        ("MULTI",),
        ("SETRANGE", "{a}large", 8 * MIB, "x"),
        between,
        ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "{a}small"),
        ("EXISTS", "{a}large", "{a}small"),
        ("DEL", "{a}large"),
        ("EXEC",),
    ]
    answers = []
    for each in (cluster.node(0), oracle):
        with each.client() as client:
            limit(client, policy, 2 * MIB)
            answers.append(client.pipeline(block)[-1])
            client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
    assert answers[0] == answers[1]
    assert answers[0].endswith(b"+OK\r\n:2\r\n:1\r\n")


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-ttl"])
def test_memory_stays_within_the_limit_while_keys_are_written(server: Server, policy: str) -> None:
    with server.client() as client:
        maximum = limit(client, policy, 2 * MIB)
        for start in range(0, 8000, 100):
            replies = client.pipeline(
                [("SET", f"key:{n}", VALUE, "EX", 1000 + n) for n in range(start, start + 100)]
            )
            assert set(replies) == {b"+OK\r\n"}
            if start % scaled(400, 100) == 0:
                # Allow for one more write on each shard.
                assert counted(client) <= maximum * 1.01 + 3 * len(VALUE)
        size = int(client.call("DBSIZE")[1:])
        evicted = info(client, "evicted_keys")
        assert evicted + size == 8000
        assert evicted > 4000


def test_a_script_that_may_be_undone_evicts_no_more_than_it_needs(server: Server) -> None:
    """The undo log, including the evicted keys in it, does not count toward maxmemory."""
    with server.client() as client:
        client.pipeline([("SET", f"key:{n}", "0123456789") for n in range(3000)])
        limit(client, "allkeys-random", 0)
        write = "for n = 1, 1000 do redis.call('SET', 'new:' .. n, '0123456789') end"
        assert client.call("EVAL", write, 0) == b"$-1\r\n"
        # Shards can evict for the same excess at once, before they see each other's progress.
        assert info(client, "evicted_keys") < (1800 if len(server.shard_pids()) == 1 else 3000)


def test_keys_without_an_expiry_stay_under_a_volatile_policy(server: Server) -> None:
    with server.client() as client:
        client.pipeline([("SET", f"kept:{n}", VALUE) for n in range(500)])
        limit(client, "volatile-lru", MIB)
        client.pipeline([("SET", f"gone:{n}", VALUE, "EX", 1000) for n in range(3000)])
        assert client.call("EXISTS", *[f"kept:{n}" for n in range(500)]) == b":500\r\n"
        replies = client.pipeline([("SET", f"more:{n}", VALUE) for n in range(3000)])
        assert replies[0] == b"+OK\r\n"
        assert replies[-1] == OOM
        assert client.call("EXISTS", *[f"kept:{n}" for n in range(500)]) == b":500\r\n"


def test_a_shard_without_keys_to_evict_waits_for_one_that_has_some(server_pool: ServerPool) -> None:
    """Writes to shard 0, which has no volatile keys, succeed because shard 1 evicts.

    Shard 1 has only volatile keys, but uses less than its share of maxmemory.
    """
    with server_pool.get(Configuration(shards=2)).client() as client:
        try:
            client.pipeline([("SET", f"{{b}}stay:{n}", VALUE) for n in range(10000)])
            client.pipeline([("SET", f"{{a}}go:{n}", VALUE, "EX", 1000) for n in range(3000)])
            limit(client, "volatile-lru", 0)
            for n in range(1000):
                assert client.call("SET", f"{{b}}more:{n}", VALUE) == b"+OK\r\n"
                assert client.call("MSET", f"{{b}}{n}", VALUE, f"{{a}}{n}", "") == b"+OK\r\n"
        finally:
            client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")


def test_many_empty_shards_leave_room_in_a_small_limit(server_pool: ServerPool) -> None:
    with server_pool.get(Configuration(shards=5)).client() as client:
        try:
            assert client.call("CONFIG", "SET", "maxmemory", "1mb") == b"+OK\r\n"
            replies = client.pipeline([("SET", f"key:{n}", "value") for n in range(100)])
            assert set(replies) == {b"+OK\r\n"}
        finally:
            client.call("CONFIG", "SET", "maxmemory", 0)


def test_keys_that_are_evicted_are_told_of_once_each(server: Server) -> None:
    with server.client() as client, server.client() as listener:
        client.call("FLUSHALL")
        client.call("CONFIG", "SET", "notify-keyspace-events", "Ee")
        listener.call("SUBSCRIBE", "__keyevent@0__:evicted")
        try:
            limit(client, "allkeys-random", MIB)
            keys = {b"key:%d" % number for number in range(3000)}
            client.pipeline([("SET", key, VALUE) for key in keys])
            client.call("CONFIG", "SET", "maxmemory", 0)
            client.call("PUBLISH", "__keyevent@0__:evicted", "the end")
            heard = []
            while (message := parse(listener.read_reply()).value[2].value) != b"the end":
                heard.append(message)
            left = {key for key in keys if client.call("EXISTS", key) == b":1\r\n"}
            assert len(heard) == len(set(heard)) == info(client, "evicted_keys")
            assert set(heard) == keys - left
            assert left
            assert heard
        finally:
            client.call("CONFIG", "SET", "notify-keyspace-events", "")


def test_an_idle_server_comes_back_below_a_lower_limit(server: Server) -> None:
    with server.client() as client:
        client.pipeline([("SET", f"key:{n}", VALUE) for n in range(5000)])
        maximum = limit(client, "allkeys-lru", -3 * MIB)
        until(lambda: counted(client) <= maximum, 10)
        # Each shard notices in its next event loop iteration.
        until(lambda: info(client, "current_eviction_exceeded_time") == 0, 10)


def test_nobody_takes_the_memory_of_a_shard_that_loads_its_data(
    own_server: Callable[..., Shardis],
) -> None:
    """The memory of a shard that is still loading its data counts toward maxmemory.

    Regression: that shard counted as empty, so the other shards used up its share of the limit.
    """
    server = own_server(shards=2)
    server.let_shards_crash_alone()
    keys = [f"key:{number}" for number in range(100)]
    first, second = ([key for key in keys if slot(key.encode()) // 8192 == at] for at in range(2))
    value = VALUE * 100
    with server.client() as client:
        client.pipeline([("SET", key, value) for key in second])
        assert client.call("SAVE") == b"+OK\r\n"
        limit(client, "noeviction", MIB)
        client.call("CONFIG", "SET", "key-load-delay", 1_000_000)
        os.kill(server.shard_pids()[1], signal.SIGKILL)
        until(lambda: client.call("GET", second[0]).startswith(b"-LOADING"), 10)
        answers = [client.call("SET", key, value) for key in first]
        assert client.call("GET", second[0]).startswith(b"-LOADING")
        assert answers[-1] == OOM
        assert len(value) * answers.count(b"+OK\r\n") <= MIB + len(value)  # the last SET overshoots
        client.call("CONFIG", "SET", "key-load-delay", 0)
        os.kill(server.shard_pids()[1], signal.SIGKILL)  # restart it without the load delay
        server.wait_until_loaded()
        assert client.call("SET", first[-1], value) == OOM
        client.call("DEL", *second)
        assert client.call("SET", first[-1], value) == b"+OK\r\n"


def test_function_load_is_refused_above_maxmemory(own_server) -> None:
    code = "#!lua name=one\nredis.register_function('one', function() return 1 end)"
    with own_server(shards=2, extra=("--maxmemory", "1")).client() as client:
        assert client.call("SET", "a", 1).startswith(b"-OOM")
        assert client.call("FUNCTION", "LOAD", code).startswith(b"-OOM")


def test_a_large_list_that_is_read_all_the_time_outlasts_cold_keys(server: Server) -> None:
    """LFU eviction removes cold keys rather than a large list that is read all the time.

    Regression: the list exceeded its shard's share of maxmemory, so that shard evicted it.
    """
    with server.client() as client:
        client.pipeline([("RPUSH", "hot", *[VALUE] * 100)] * 40)
        limit(client, "allkeys-lfu", 3 * MIB)
        for start in range(0, 10_000, 100):
            client.pipeline([("SET", f"cold:{n}", VALUE) for n in range(start, start + 100)])
            assert set(client.pipeline([("LLEN", "hot")] * 10)) == {b":4000\r\n"}
        assert info(client, "evicted_keys") > 6000


def test_long_lived_keys_under_one_tag_outlast_short_lived_ones(server: Server) -> None:
    with server.client() as client:
        lasting = [f"{{tag}}:{n}" for n in range(2000)]
        client.pipeline([("SET", key, VALUE, "EX", 100_000) for key in lasting])
        limit(client, "volatile-ttl", 2 * MIB)
        for start in range(0, 10_000, 100):
            brief = [("SET", f"brief:{n}", VALUE, "EX", 1000) for n in range(start, start + 100)]
            assert set(client.pipeline(brief)) == {b"+OK\r\n"}
        # Eviction samples keys, so it sometimes picks the wrong one, as in Redis.
        assert int(client.call("EXISTS", *lasting)[1:]) > 1900
        assert info(client, "evicted_keys") > 7000


@pytest.mark.parametrize("last", ["maxmemory", "maxmemory-policy"])
def test_a_new_limit_starts_to_evict_before_its_reply(server: Server, last: str) -> None:
    with server.client() as client:
        client.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
        client.pipeline([("SET", key, VALUE) for key in range(4000)])
        before = info(client, "evicted_keys")
        settings = {"maxmemory": counted(client) - MIB, "maxmemory-policy": "allkeys-random"}
        for name in sorted(settings, key=last.__eq__):
            assert client.call("CONFIG", "SET", name, settings[name]) == b"+OK\r\n"
        assert info(client, "evicted_keys") > before


@pytest.mark.parametrize("on_shard_port", [False, True])
def test_nothing_is_evicted_while_an_exec_waits_for_the_router(server_pool, on_shard_port):
    server = server_pool.get(Configuration(shards=1, extra=("--cluster-enabled", "yes")))
    waits = [("CONFIG", "GET", "timeout")] * 2000  # longer than a period of background eviction
    block = [("MULTI",), ("SETRANGE", "large", 8 * MIB, "x"), *waits, ("DEL", "large"), ("EXEC",)]
    with (server.node(0) if on_shard_port else server).client(60) as client:
        limit(client, "allkeys-random", 2 * MIB)
        reply = client.pipeline(block)[-1]
        client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
    assert reply[-4:] == b":1\r\n"


def test_another_clients_block_evicts_nothing_during_an_exec_on_a_shard_port(server_pool):
    node = server_pool.get(Configuration(shards=1, extra=("--cluster-enabled", "yes"))).node(0)
    waits = [("CONFIG", "GET", "timeout")] * 2000
    with node.client(60) as client, node.client(60) as other:
        limit(client, "allkeys-random", 2 * MIB)
        client.pipeline([("MULTI",), ("SETRANGE", "large", 8 * MIB, "x"), *waits, ("DEL", "large")])
        other.call("MULTI")
        client.send(encode("EXEC"))
        queued = {other.call("SET", "small", 1) for _ in range(200)}
        reply = client.read_reply()
        client.call("CONFIG", "SET", "maxmemory", 0, "maxmemory-policy", "noeviction")
    assert (reply[-4:], queued) == (b":1\r\n", {b"+QUEUED\r\n"})
