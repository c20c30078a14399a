"""MIGRATE gives the same replies as in Redis, and leaves the same data on source and target.

Each command sequence runs with shardis as the source, and again with Redis as the source. shardis
is tested on its main port and on a shard's cluster port. The target is a separate redis-server.

In the commands, {port} stands for the target's port, and {nobody} for a port with no listener.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pytest

from tests.differential.conftest import is_72
from tests.integration.test_dump import data
from tests.support.resp_client import RespClient
from tests.support.servers import (
    ClusterOracle,
    Configuration,
    Oracle,
    Server,
    ServerPool,
    free_port,
)

pytestmark = pytest.mark.long

CLUSTER = ("--cluster-enabled", "yes")
TO = "MIGRATE 127.0.0.1 {port}"
SCRIPTS: dict[str, Sequence[str]] = {
    "a key": ("SET k v", f"{TO} k 0 1000", "EXISTS k"),
    "no key": (f"{TO} k 0 1000", f'{TO} "" 0 1000 KEYS a b c', f'{TO} "" 0 1000 KEYS'),
    "no key and nobody there": ("MIGRATE 127.0.0.1 {nobody} k 0 1000",),
    "nobody there": ("SET k v", "MIGRATE 127.0.0.1 {nobody} k 0 1000", "GET k"),
    "no port": ("SET k v", "MIGRATE 127.0.0.1 x k 0 1000", "GET k"),
    "no address": ("SET k v", 'MIGRATE "" {port} k 0 1000', "MIGRATE 1.2.3 x k 0 1000"),
    "copy": ("SET k v", f"{TO} k 0 1000 COPY", f"{TO} k 0 1000 copy", f"{TO} k 0 0 COPY REPLACE"),
    "busy": ("SET k v", f"{TO} k 0 1000 COPY", f"{TO} k 0 1000", "GET k", f"{TO} k 0 1000 REPLACE"),
    "several": (
        "MSET {{x}}a 1 {{x}}b 2 {{x}}c 3",
        f'{TO} "" 0 1000 KEYS {{{{x}}}}a {{{{x}}}}z {{{{x}}}}b',
        "MGET {{x}}a {{x}}b {{x}}c",
    ),
    "several, one busy": (
        "MSET {{x}}a 1 {{x}}b 2 {{x}}c 3",
        f"{TO} {{{{x}}}}b 0 1000 COPY",
        f'{TO} "" 0 1000 KEYS {{{{x}}}}a {{{{x}}}}b {{{{x}}}}c',
        "MGET {{x}}a {{x}}b {{x}}c",
    ),
    "database": ("SET k v", f"{TO} k 3 1000", "SET k w", f"{TO} k 3 1000 REPLACE", "EXISTS k"),
    "no such database": ("SET k v", f"{TO} k 99 1000", f"{TO} k -1 1000", f"{TO} k 0 1000"),
    "expiry": ("SET k v PXAT 4000000000000", f"{TO} k 0 1000", "SET k v PX 900", f"{TO} k 0 1000"),
    "passwords": (
        "SET k v",
        f"{TO} k 0 1000 AUTH wrong",
        "GET k",
        f"{TO} k 0 1000 REPLACE AUTH2 nobody wrong",
        "GET k",
        f"{TO} k 0 1000 REPLACE AUTH2 default any",
        "GET k",
    ),
    "syntax": (
        "SET k v",
        f"{TO} k x 1000",
        f"{TO} k 0 x",
        f"{TO} k 0 x NOSUCH",
        f"{TO} k 0 1000 COPY NOSUCH",
        f"{TO} k 0 1000 AUTH",
        f"{TO} k 0 1000 AUTH2 a",
        f"{TO} k 0 1000 KEYS k",
        f"{TO} k 0 1000 KEYS",
        f"{TO} k 0",
        "MIGRATE",
        f"{TO} k 0 -5 REPLACE",
    ),
    "transaction": ("MULTI", "SET k v", f"{TO} k 0 1000", "EXISTS k", f"{TO} k 0 1000", "EXEC"),
    "no transaction": ("MULTI", f"{TO} k 0", "EXEC"),
    "script": (
        "SET k v",
        "EVAL return{{redis.call('MIGRATE','127.0.0.1','{port}',KEYS[1],0,1000)}} 1 k",
        "EXISTS k",
        "EVAL return{{redis.pcall('MIGRATE','127.0.0.1','{nobody}',KEYS[1],0,1000)}} 1 k",
    ),
}


@pytest.fixture(scope="module")
def target() -> Iterator[Oracle]:
    """The redis-server that receives the migrated keys."""
    server = Oracle()
    server.start()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def cluster_node() -> Iterator[Oracle]:
    """A redis-server in cluster mode that owns all slots."""
    server = ClusterOracle()
    server.start()
    yield server
    server.stop()


def contents(server: Server) -> dict[tuple[int, bytes], tuple[bytes, int]]:
    """Return each key's DUMP payload and expiry time, by (database, key)."""
    found = {}
    with server.client() as client:
        for database in range(4):
            client.call("SELECT", database)
            keys = client.call("KEYS", "*").split(b"\r\n")[2::2]
            for key in keys:
                found[database, key] = client.call("DUMP", key), expires(client, key)
    return found


def expires(client: RespClient, key: bytes | str) -> int:
    """Return a key's expiry time in whole minutes, since MIGRATE's relative TTL is inexact."""
    return int(client.call("PEXPIRETIME", key)[1:-2]) // 60_000


def play(source: Server, target: Server, script: Sequence[str]) -> list[object]:
    """Run a script on `source`. Return its replies, followed by the final contents of `target`."""
    for server in (source, target):
        with server.client() as client:
            client.call("FLUSHALL")
            client.call("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")  # idle connections
    nobody = free_port()
    replies: list[object] = []
    with source.client() as client:
        for line in script:
            words = line.format(port=target.port, nobody=nobody).split()
            replies.append(client.call(*("" if word == '""' else word for word in words)))
    return [*replies, contents(target)]


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize("name", SCRIPTS)
def test_replies_and_what_is_left_are_those_of_redis(
    name: str, shards: int, oracle_server: Oracle, target: Oracle, server_pool: ServerPool
) -> None:
    ours = server_pool.get(Configuration(shards=shards))
    expected = play(oracle_server, target, SCRIPTS[name])
    assert play(ours, target, SCRIPTS[name]) == expected


@pytest.mark.parametrize("name", SCRIPTS)
def test_the_same_at_the_port_of_a_shard(
    name: str, cluster_node: Oracle, target: Oracle, server_pool: ServerPool
) -> None:
    ours = server_pool.get(Configuration(shards=1, extra=CLUSTER))
    expected = play(cluster_node, target, SCRIPTS[name])
    assert play(ours.node(0), target, SCRIPTS[name]) == expected


def fill(client: RespClient) -> list[str]:
    """Replace the server's data with keys of all types and encodings, and return their names."""
    client.call("FLUSHALL")
    keys = []
    for call in data():
        assert not client.call(*call).startswith(b"-"), call
        if call[0] not in ("CONFIG", "DEBUG", "XGROUP"):
            keys.append(str(call[1]))
    client.call("XREADGROUP", "GROUP", "group", "me", "STREAMS", "stream-groups", ">")
    client.call("PEXPIREAT", "text", 4000000000000)
    return list(dict.fromkeys(keys))


def digests(client: RespClient, keys: Sequence[str]) -> dict[str, tuple[bytes, int]]:
    return {key: (client.call("DEBUG", "DIGEST-VALUE", key), expires(client, key)) for key in keys}


@pytest.mark.parametrize("place", ["1 shard", "4 shards", "port"])
def test_all_types_go_to_redis_server_and_back(
    place: str, target: Oracle, server_pool: ServerPool
) -> None:
    extra = CLUSTER if place == "port" else ()
    whole = server_pool.get(Configuration(shards=4 if place == "4 shards" else 1, extra=extra))
    ours = whole.node(0) if place == "port" else whole
    with ours.client() as mine, target.client() as theirs:
        theirs.call("FLUSHALL")
        keys = fill(mine)
        before = digests(mine, keys)
        for some in [keys] if place != "port" else [[key] for key in keys]:
            moved = mine.call("MIGRATE", "127.0.0.1", target.port, "", 0, 5000, "KEYS", *some)
            assert moved == b"+OK\r\n", some
        assert mine.call("DBSIZE") == b":0\r\n"
        assert theirs.call("DBSIZE") == b":%d\r\n" % len(keys)
        if is_72(target):
            assert digests(theirs, keys) == before
        moved = theirs.call("MIGRATE", "127.0.0.1", ours.port, "", 0, 5000, "KEYS", *keys)
        assert moved == b"+OK\r\n"
        assert theirs.call("DBSIZE") == b":0\r\n"
        assert digests(mine, keys) == before


@pytest.mark.parametrize("source_shards", [1, 4])
def test_all_types_go_to_another_server_of_ours(
    source_shards: int, server_pool: ServerPool
) -> None:
    source = server_pool.get(Configuration(shards=source_shards))
    target = server_pool.get(Configuration(shards=2))
    with source.client() as mine, target.client() as theirs:
        theirs.call("FLUSHALL")
        keys = fill(mine)
        before = digests(mine, keys)
        for key in keys:
            assert mine.call("MIGRATE", "127.0.0.1", target.port, key, 0, 5000) == b"+OK\r\n", key
        assert mine.call("DBSIZE") == b":0\r\n"
        assert digests(theirs, keys) == before
