"""With one shard, every script runs there, so that a library has one set of variables."""

from __future__ import annotations

import pytest

from tests.support.replicas import await_sync, follow
from tests.support.resp_client import bulk, encode, parse
from tests.support.servers import Configuration
from tests.support.shardctl import shardctl

LIBRARY = """#!lua name=ids
local last = 0
redis.register_function{
    function_name='next', flags={'no-writes'}, callback=function() last = last + 1 return last end
}"""
NEXT = "FCALL", "next", 1, "a"
OK = b"+OK\r\n"


@pytest.fixture
def server(server_pool):
    return server_pool.get(Configuration(shards=1))


@pytest.fixture
def client(server):
    with server.client() as client:
        client.pipeline([("FLUSHALL",), ("FUNCTION", "LOAD", "REPLACE", LIBRARY)])
        yield client
        client.pipeline([("FUNCTION", "FLUSH"), ("CONFIG", "SET", "script-time-limit", 0)])


def block(client, *commands):
    return client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]


@pytest.mark.parametrize("name", ["FCALL", "FCALL_RO"])
@pytest.mark.parametrize(
    "other",
    ["PING", "SELECT 0", "INFO server", "CONFIG GET port", "CLIENT SETNAME x", "WAIT 0 0"],
)
def test_a_block_uses_the_same_variables(client, name, other):
    assert client.call(*NEXT) == b":1\r\n"
    call = name, *NEXT[1:]
    replies = parse(block(client, call, other.split(), call)).value
    assert [one.value for one in replies[::2]] == [b"2", b"3"]
    assert client.call(*NEXT) == b":4\r\n"


@pytest.mark.parametrize(
    "before",
    [
        [("SET", "large", b"x" * (4 << 20))],
        [("MULTI",), ("DBSIZE",), ("PING",), ("EXEC",)],
        [("CLIENT", "TRACKING", "ON", "OPTIN"), ("CLIENT", "CACHING", "YES")],
        [("KEYS", "*")],
    ],
    ids=["large", "block", "caching", "fan-out"],
)
def test_a_pipeline_uses_the_same_variables(client, before):
    assert client.pipeline([NEXT, *before, NEXT])[-1] == b":2\r\n"
    assert client.call(*NEXT) == b":3\r\n"


def test_a_script_sees_its_block_and_any_key(client):
    script = """redis.call('INFO', 'server') redis.call('RPUSH', 'l', 'x', 'y')
        return {redis.call('SORT', 'l', 'BY', 'w*'), redis.call('TIME')}"""
    weights = "MSET", "wx", 2, "wy", 1
    _, _, time, reply, length = parse(
        block(client, ("SELECT", 3), weights, ("TIME",), ("EVAL", script, 0), ("LLEN", "l"))
    ).value
    assert reply.dump() == b"*2\r\n" + encode("y", "x") + time.dump()
    assert length.value == b"2"


def test_a_stopped_script_leaves_the_rest_of_its_block(client):
    assert client.call("CONFIG", "SET", "script-time-limit", 50) == OK
    runaway = "EVAL", "redis.call('INCRBY', 'n', 100) while true do end", 0
    increment = "EVAL", "return redis.call('INCR', 'n')", 0
    reply = block(client, increment, ("PING",), runaway, ("INCR", "n"))
    assert b"exceeded script-time-limit (50 ms)" in reply
    assert client.call("GET", "n") == bulk(b"2")


@pytest.mark.parametrize(
    "change",
    [("CLIENT", "SETNAME", "x"), ("EVAL", "redis.call('SLOWLOG', 'RESET')", 0)],
    ids=["block", "script"],
)
def test_a_script_is_not_stopped_after_what_cannot_be_undone(client, change):
    assert client.call("CONFIG", "SET", "script-time-limit", 10) == OK
    slow = "local start = os.clock() while os.clock() < start + 0.1 do end return 7"
    assert block(client, ("PING",), change, ("EVAL", slow, 0)).endswith(b":7\r\n")


def test_a_script_and_its_error_are_counted_once(client):
    client.pipeline([("SET", "a", "x"), ("CONFIG", "RESETSTAT")])
    block(client, ("PING",), ("EVAL", "redis.call('LLEN', 'a')", 0))
    info = client.call("INFO", "everything")
    for line in ("cmdstat_eval:calls=1,", "cmdstat_llen:calls=1,", "errorstat_WRONGTYPE:count=1\r"):
        assert line.encode() in info
    assert b"total_error_replies:1\r" in info
    assert b"cmdstat_shardis" not in info


def test_monitor_shows_the_calls_in_their_place(server, client):
    with server.client() as monitor:
        assert monitor.call("MONITOR") == OK
        block(client, ("EVAL", "redis.call('GET', 'a')", 0), ("PING",))
        names = [monitor.read_reply().split(b'"')[1] for _ in range(5)]
    assert names == [b"MULTI", b"EVAL", b"GET", b"PING", b"EXEC"]


def test_a_script_in_a_block_is_logged_and_replicated(own_server):
    primary = own_server(shards=1, workers=1, extra=("--appendonly", "yes"))
    replica = own_server(shards=2, workers=1)
    follow(replica, primary)
    await_sync(primary, replica)
    script = "redis.call('APPEND', 'a', 'y') redis.call('SELECT', 1) redis.call('INCR', 'n')"
    with primary.client() as client:
        block(client, ("SET", "a", "x"), ("PING",), ("EVAL", script, 0), ("APPEND", "a", "z"))
        await_sync(primary, replica)
        assert client.call("DEBUG", "LOADAOF") == OK
    for server in (primary, replica):
        with server.client() as client:
            replies = client.pipeline([("GET", "a"), ("SELECT", 1), ("GET", "n")])
        assert replies == [bulk(b"xyz"), OK, bulk(b"1")]


@pytest.mark.parametrize("options", [(), ("--restart", "--yes")], ids=["online", "restart"])
@pytest.mark.parametrize("has_state", [False, True])
def test_a_split_by_hand_warns_of_a_library_with_state(own_server, options, has_state):
    server = own_server(shards=1, workers=1, extra=("--appendonly", "yes"))
    with server.client() as client:
        client.pipeline([("FUNCTION", "LOAD", LIBRARY), *[NEXT] * has_state])
    result = shardctl(server, "shards", "add", *options)
    assert result.returncode == 0, result.stderr
    for text in (result.stderr, server.log()):
        assert ("library ids keeps state" in text) == has_state
