"""A script that is rolled back and retried across shards looks as if it had run once.

The keys a, b and c are on three different shards.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, ours, started
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Server


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with started(ours(tmp_path_factory.mktemp("aof"), *LOGGED, shards=3, workers=2)) as server:
        yield server


@pytest.fixture
def client(server: Server) -> Iterator[RespClient]:
    server.flush()
    with server.client() as client:
        yield client


def test_lazy_expiry_reaches_the_aof_and_subscribers_once(tmp_path: Path) -> None:
    options = (*LOGGED, "--notify-keyspace-events", "KA")
    with (
        started(ours(tmp_path, *options, shards=3, workers=2)) as server,
        server.client() as client,
        server.client() as subscriber,
    ):
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.call("SET", "a", 5, "PX", 1)
        client.call("DEBUG", "SLEEP", "0.01")
        subscriber.call("SUBSCRIBE", "__keyspace@0__:a")
        client.call("EVAL", "redis.call('GET', KEYS[1]) return redis.call('GET', 'b')", 1, "a")
        assert client.call("INCR", "a") == b":1\r\n"
        for event in ("expired", "incrby"):
            assert subscriber.read_reply() == encode("message", "__keyspace@0__:a", event)
    with started(ours(tmp_path, *LOGGED, shards=3, workers=2)) as server, server.client() as client:
        assert client.call("GET", "a") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("keys", ["a", "ab"], ids=["undeclared", "declared"])
@pytest.mark.parametrize(("write", "reply"), [("SETNX", b"*1\r\n:2\r\n"), ("SET", b"*-1\r\n")])
def test_only_a_real_change_dirties_a_watch(
    server: Server, client: RespClient, keys: str, write: str, reply: bytes
) -> None:
    client.call("SET", "a", 1)
    client.call("WATCH", "a")
    with server.client() as other:
        script = f"redis.call('{write}', KEYS[1], 2) return redis.call('GET', 'b') -- {keys}"
        assert other.call("EVAL", script, len(keys), *keys) == b"$-1\r\n"
    client.call("MULTI")
    client.call("INCR", "a")
    assert client.call("EXEC") == reply


@pytest.mark.parametrize("write", ["'SET', 'a', 1", "'FLUSHALL'"])
def test_a_key_read_after_a_write_stays_tracked(
    server: Server, client: RespClient, write: str
) -> None:
    with server.client(resp=3) as cache:
        cache.call("CLIENT", "TRACKING", "ON", "NOLOOP")
        script = f"redis.call({write}) redis.call('GET', 'a') redis.call('GET', 'b') return 1"
        replies = {cache.call("EVAL", script, 1, "a")}
        if "FLUSH" in write:
            replies.add(cache.read_reply())  # the invalidation of all keys
        assert b":1\r\n" in replies
        client.call("SET", "a", 2)
        assert cache.read_reply() == b">2\r\n$10\r\ninvalidate\r\n" + encode("a")


def test_a_frequently_run_script_on_a_large_list_stays_atomic(client: RespClient) -> None:
    script = """
        redis.call('LTRIM', KEYS[1], 1, -1)
        if ARGV[1] then redis.call('INCR', ARGV[1]) end
        return redis.call('LLEN', KEYS[1])
    """
    client.call("RPUSH", "a", *["x" * 1000] * 2000)
    for _ in range(120):
        client.call("EVAL", script, 1, "a")
    assert client.call("EVAL", script, 1, "a", "b") == b":1879\r\n"
    assert client.call("GET", "b") == b"$1\r\n1\r\n"
