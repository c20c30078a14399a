"""A function call that is rolled back leaves no trace in its library's Lua variables."""

from __future__ import annotations

import pytest

from tests.support.resp_client import bulk
from tests.support.servers import Configuration

BODIES = {
    "variable": "if cached == nil then cached = redis.call('GET', 'b') end return cached",
    "table": "if t.inner.b == nil then t.inner.b = redis.call('GET', 'b') end return t.inner.b",
    "flag first": "if not t.done then t.done = 1 cached = redis.call('GET', 'b') end return cached",
    "write": "if not cached then cached = redis.call('SET', 'a', 'value') end "
    "redis.call('GET', 'b') return redis.call('GET', 'a')",
}
CALL = "FCALL", "f", 1, "a"


@pytest.fixture
def client(server_pool):
    with server_pool.get(Configuration(shards=3)).client() as client:
        client.pipeline([("DEL", "a"), ("SET", "b", "value")])
        yield client
        client.call("FUNCTION", "FLUSH")


def load(client, body):
    code = (
        "#!lua name=l\nlocal cached local t = {inner = {}} t.self = t\n"
        f"redis.register_function('f', function() {body} end)"
    )
    assert client.call("FUNCTION", "LOAD", "REPLACE", code) == bulk(b"l")


@pytest.mark.parametrize("hosted", ["", "redis.call('DBSIZE') "], ids=["shard", "worker"])
@pytest.mark.parametrize("body", BODIES)
def test_a_rerun_does_not_see_what_the_first_run_has_cached(client, body, hosted):
    load(client, BODIES[body].replace("return", hosted + "return"))
    assert [client.call(*CALL) for _ in range(3)] == [bulk(b"value")] * 3


@pytest.mark.parametrize("later", ["'GET', 'b'", "'DBSIZE'"])
def test_a_transaction_may_be_rerun_after_the_function_has_ended(client, later):
    load(client, "if not cached then cached = redis.call('INCR', 'a') end")
    client.pipeline([("MULTI",), CALL, ("EVAL", f"redis.call({later})", 1, "a"), ("EXEC",)])
    assert client.call("GET", "a") == bulk(b"1")


def test_runs_that_count_keep_their_variables(client):
    load(client, "redis.call('GET', 'a') cached = (cached or 0) + 1 return cached")
    assert [client.call(*CALL) for _ in range(3)] == [b":1\r\n", b":2\r\n", b":3\r\n"]


def test_a_library_of_constants_is_not_reloaded(client):
    load(client, "redis.call('GET', redis.call('INCR', 'a') * 7919 % 1000) return tostring(t)")
    assert len({client.call(*CALL) for _ in range(30)}) <= 4  # an instance per shard and worker


def test_a_replacement_changes_all_functions_or_none(client):
    def replace(library, *names):
        body = (f"redis.register_function('{name}', function() return 1 end)" for name in names)
        return client.call(
            "FUNCTION", "LOAD", "REPLACE", "\n".join([f"#!lua name={library}", *body])
        )

    def callable_names():
        return [name for name in "fghi" if client.call("FCALL", name, 0) == b":1\r\n"]

    assert (replace("one", "f", "g"), replace("two", "h")) == (bulk(b"one"), bulk(b"two"))
    assert replace("one", "i", "H") == b"-ERR Function H already exists\r\n"
    assert replace("one", "i", "I").endswith(b" already exists\r\n")
    assert callable_names() == ["f", "g", "h"]
    assert replace("one", "G", "i") == bulk(b"one")
    assert callable_names() == ["g", "h", "i"]
