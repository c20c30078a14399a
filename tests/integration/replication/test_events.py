"""A replica announces the keyspace events that Redis does, in the same order."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.replicas import OK, PATIENCE_SECONDS, call, follow, running
from tests.support.resp_client import parse
from tests.support.servers import Oracle, Server

EVENTS = ("--notify-keyspace-events", "EAn")
WRITES = """
    MSETNX a 1 b 2; RENAME a c; RENAMENX c a; COPY a c; COPY b c REPLACE; BITOP OR d a b;
    PUBLISH channel between; SADD s1 1 2; SADD s2 2 3; SUNIONSTORE a s1 s2; SINTERSTORE b s1 s2;
    SDIFFSTORE b s1 a; SORT a STORE c; SET w1 9; SORT a BY w* GET w* STORE b;
    ZADD z1 1 x 2 y; ZRANGESTORE a z1 0 0; ZUNIONSTORE b 2 z1 s1; ZINTERSTORE c 2 z1 a;
    ZDIFFSTORE d 2 z1 a; GEOADD g 1 1 m; GEORADIUS g 1 1 1 km STORE a;
    GEOSEARCHSTORE b g FROMMEMBER m BYRADIUS 1 km; PFADD p1 x; PFMERGE p2 p1; PFMERGE p3 p1 p2
"""
MOVES = "RPUSH l1 x; LMOVE l1 l2 LEFT RIGHT; SMOVE s1 s2 1; MSET a 1 b 2 c 3 d 4; DEL d c b a"


def events(primary: Server, replica: Server, writes: str) -> list[tuple[bytes, bytes]]:
    primary.flush()
    if replica is not primary:
        follow(replica, primary)
    with replica.client(PATIENCE_SECONDS) as subscriber, primary.client() as client:
        subscriber.call("PSUBSCRIBE", "*")
        commands = [command.split() for command in writes.split(";")]
        # Our primary may batch a pipeline, and groups a transaction's unrelated writes by shard.
        for some in [commands] if isinstance(primary, Oracle) else [[one] for one in commands]:
            client.pipeline(some)
        assert client.call("SET", "end", 1) == OK
        heard: list[tuple[bytes, bytes]] = []
        while heard[-1:] != [(b"__keyevent@0__:set", b"end")]:
            *_, channel, message = parse(subscriber.read_reply()).value
            heard.append((channel.value, message.value))
    assert call(replica, "REPLICAOF", "NO", "ONE") == OK
    return heard


@pytest.fixture(scope="module")
def redis() -> Iterator[Server]:
    server = Oracle(*EVENTS, "--repl-diskless-sync-delay", "0").start()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def replica() -> Iterator[Server]:
    with running(*EVENTS, "--appendonly", "yes", shards=4) as server:
        yield server


def test_behind_redis(redis: Server, replica: Server) -> None:
    assert events(redis, replica, f"{WRITES};{MOVES}") == events(redis, redis, f"{WRITES};{MOVES}")


def test_behind_a_primary_with_other_shards(redis: Server, replica: Server) -> None:
    with running(shards=3) as primary:
        assert events(primary, replica, WRITES) == events(redis, redis, WRITES)
