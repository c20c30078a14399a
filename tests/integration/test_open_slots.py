"""Clients on the main port notice nothing while a slot is migrated key by key."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, ServerPool, Shardis
from tests.support.slots import slot
from tests.support.soak import scaled

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
TAG = next(f"{{t{number}}}" for number in range(1000) if slot(b"t%d" % number) < 5461)
SLOT = slot(TAG[1:-1].encode())
OTHER = next(f"{{o{number}}}" for number in range(1000) if slot(b"o%d" % number) > 11000)


class Move:
    """Migrates a slot from the first node to the second, with the commands that redis-cli uses."""

    def __init__(self, server: Shardis) -> None:
        self.port = server.port + 2
        self.source, self.target = server.node(0).client(), server.node(1).client()
        self.ids = [
            client.call("CLUSTER", "MYID").split(b"\r\n")[1]
            for client in (self.source, self.target)
        ]

    def open(self) -> None:
        into = self.target.call("CLUSTER", "SETSLOT", SLOT, "IMPORTING", self.ids[0])
        out = self.source.call("CLUSTER", "SETSLOT", SLOT, "MIGRATING", self.ids[1])
        assert into == out == b"+OK\r\n", (into, out)

    def move(self, *keys: str, back: bool = False) -> bytes:
        client, port = (self.target, self.port - 1) if back else (self.source, self.port)
        return client.call("MIGRATE", "127.0.0.1", port, "", 0, 10_000, "KEYS", *keys)

    def keys(self, client: RespClient, count: int) -> list[str]:
        found = client.call("CLUSTER", "GETKEYSINSLOT", SLOT, count).split(b"\r\n")[2::2]
        return [key.decode() for key in found]

    def close(self) -> None:
        """Cancel the migration, and move all keys back to the source."""
        assert self.source.call("CLUSTER", "SETSLOT", SLOT, "STABLE") == b"+OK\r\n"
        while keys := self.keys(self.target, 100):
            assert self.move(*keys, back=True) == b"+OK\r\n"
        for client in (self.source, self.target):
            assert client.call("CLUSTER", "SETSLOT", SLOT, "STABLE") == b"+OK\r\n"
            client.close()


@pytest.fixture(params=[1, 2], ids=["1-worker", "2-workers"])
def server(request: pytest.FixtureRequest, server_pool: ServerPool) -> Shardis:
    extra = ("--cluster-enabled", "yes")
    return server_pool.get(Configuration(shards=3, workers=request.param, extra=extra))


@pytest.fixture
def slot_move(server: Shardis) -> Iterator[Move]:
    move = Move(server)
    yield move
    move.close()


def test_every_command_finds_its_keys(server: Shardis, slot_move: Move) -> None:
    a, b, c, other = f"{TAG}a", f"{TAG}b", f"{TAG}c", f"{OTHER}x"
    with server.client() as client:
        call = client.call
        call("MSET", a, 1, b, 2, other, 3)
        slot_move.open()
        assert slot_move.move(a) == b"+OK\r\n"
        assert call("GET", a) == b"$1\r\n1\r\n"
        assert call("MGET", a, b, c, other) == b"*4\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n$1\r\n3\r\n"
        assert call("INCR", a) == b":2\r\n"
        assert call("SET", c, "new") == b"+OK\r\n"
        assert slot_move.target.call("CLUSTER", "COUNTKEYSINSLOT", SLOT) == b":2\r\n"
        assert call("EXISTS", a, b, c, other) == b":4\r\n"
        assert call("DBSIZE") == b":4\r\n"
        assert call("RENAME", c, b) == b"+OK\r\n"
        assert call("GET", b) == b"$3\r\nnew\r\n"
        assert call("COPY", other, c) == b":1\r\n"
        assert client.pipeline([("MULTI",), ("INCR", a), ("GET", b), ("DEL", c), ("EXEC",)])[
            -1
        ] == (b"*3\r\n:3\r\n$3\r\nnew\r\n:1\r\n")
        script = "redis.call('SET',KEYS[2],redis.call('GET',KEYS[1])) return redis.call('DBSIZE')"
        assert call("EVAL", script, 2, a, c) == b":4\r\n"
        assert call("GET", c) == b"$1\r\n3\r\n"
        assert call("SELECT", 1) == b"+OK\r\n"
        assert call("SET", a, "elsewhere") == b"+OK\r\n"
        assert call("GET", a) == b"$9\r\nelsewhere\r\n"
        assert call("DEL", a) == b":1\r\n"


def test_a_watched_key_may_be_at_either_end(server: Shardis, slot_move: Move) -> None:
    a, b = f"{TAG}a", f"{TAG}b"
    with server.client() as client, server.client() as other:
        client.call("MSET", a, 1, b, 2)
        slot_move.open()
        slot_move.move(a)
        for key in (a, b):
            client.call("WATCH", key)
            other.call("INCR", key)
            client.call("MULTI")
            client.call("GET", key)
            assert client.call("EXEC") == b"*-1\r\n"
            client.call("WATCH", key)
            client.call("MULTI")
            client.call("INCR", key)
            assert client.call("EXEC").startswith(b"*1\r\n:")


def test_who_waits_for_a_key_gets_what_is_pushed(server: Shardis, slot_move: Move) -> None:
    queue = f"{TAG}queue"
    slot_move.open()
    with server.client() as client, server.client() as other:
        assert client.call("BLPOP", queue, "0.05") == b"*-1\r\n"
        client.send(encode("BLPOP", queue, 0))
        assert other.call("RPUSH", queue, "x") == b":1\r\n"
        assert client.read_reply().endswith(b"\r\nx\r\n")


def test_a_blocked_client_loses_access_with_its_user(server: Shardis, slot_move: Move) -> None:
    queue = f"{TAG}queue"
    slot_move.open()
    with server.client() as client, server.client() as admin:
        admin.call("ACL", "SETUSER", "u", "on", "nopass", "~*", "+@all")
        client.call("AUTH", "u", "any")
        client.send(encode("BLPOP", queue, 0))
        assert client.is_quiet(0.1)
        admin.call("ACL", "SETUSER", "u", "resetkeys")
        admin.call("RPUSH", queue, "x")
        assert client.read_reply().startswith(b"-NOPERM ")
        assert admin.call("LLEN", queue) == b":1\r\n"


def test_the_end_of_the_state_brings_keys_back(server: Shardis, slot_move: Move) -> None:
    a, b, queue = f"{TAG}a", f"{TAG}b", f"{TAG}queue"
    count = ("CLUSTER", "COUNTKEYSINSLOT", SLOT)
    with server.client() as client, server.client() as waits:
        client.call("MSET", a, 1, b, 2)
        slot_move.open()
        migrate = ("MIGRATE", "127.0.0.1", slot_move.port)
        assert client.call(*migrate, a, 0, 1000) == b"+OK\r\n"
        assert slot_move.target.call(*count) == b":1\r\n"
        assert client.call(*migrate, "", 0, 1000, "KEYS", a, f"{TAG}none") == b"+NOKEY\r\n"
        waits.send(encode("BLPOP", queue, 0))
        for node in (slot_move.target, slot_move.source):
            assert node.call("CLUSTER", "SETSLOT", SLOT, "STABLE") == b"+OK\r\n"
        assert (slot_move.source.call(*count), slot_move.target.call(*count)) == (
            b":2\r\n",
            b":0\r\n",
        )
        assert client.call("MGET", a, b) == b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n"
        client.call("RPUSH", queue, "x")
        assert waits.read_reply().endswith(b"\r\nx\r\n")


def test_no_increment_is_lost_while_keys_move(server: Shardis, slot_move: Move) -> None:
    keys = [f"{TAG}{number}" for number in range(100)]
    rounds = scaled(3, 10)
    failures: list[bytes] = []

    def increment() -> None:
        with server.client(timeout=60) as client:
            for _ in range(rounds):
                for key in keys:
                    reply = client.call("INCR", key)
                    if not reply.startswith(b":"):
                        failures.append(reply)

    with server.client() as client:
        client.call("MSET", *(word for key in keys for word in (key, 0)))
    threads = [threading.Thread(target=increment) for _ in range(3)]
    for thread in threads:
        thread.start()
    slot_move.open()
    while found := slot_move.keys(slot_move.source, 1):
        assert slot_move.move(*found) == b"+OK\r\n"
    for thread in threads:
        thread.join()
    assert not failures
    with server.client() as client:
        counts = [int(client.call("GET", key).split(b"\r\n")[1]) for key in keys]
        assert counts == [3 * rounds] * len(keys)
        assert client.call("DBSIZE") == b":%d\r\n" % len(keys)
