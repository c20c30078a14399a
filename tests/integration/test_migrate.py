"""MIGRATE to targets that are slow, full or down: which clients wait, and which keys remain."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.durable import LOGGED, ours, started
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Server, ServerPool

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
CLUSTER = ("--cluster-enabled", "yes")
READING = b"-IOERR error or timeout reading to target instance\r\n"


class Target:
    """A fake MIGRATE target. It accepts connections, and the test sends its replies by hand."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.accepted: list[socket.socket] = []

    def accept(self) -> socket.socket:
        self.listener.settimeout(10)
        connection, _ = self.listener.accept()
        connection.settimeout(10)
        self.accepted.append(connection)
        return connection

    def close(self) -> None:
        for one in (self.listener, *self.accepted):
            one.close()


@pytest.fixture
def target() -> Iterator[Target]:
    made = Target()
    yield made
    made.close()


@pytest.fixture(params=["endpoint", "port"])
def source(request: pytest.FixtureRequest, server_pool: ServerPool) -> Server:
    """The server that runs MIGRATE, reached through its main port or a shard's own port."""
    if request.param == "endpoint":
        return server_pool.get(Configuration(shards=2))
    return server_pool.get(Configuration(shards=1, extra=CLUSTER)).node(0)


def in_background(call: Callable[[], bytes]) -> tuple[threading.Thread, list[bytes]]:
    found: list[bytes] = []
    thread = threading.Thread(target=lambda: found.append(call()), daemon=True)
    thread.start()
    return thread, found


def test_only_who_needs_the_key_waits_for_a_slow_target(source: Server, target: Target) -> None:
    with source.client(timeout=60) as client, source.client() as other, source.client() as third:
        client.pipeline([("SET", "k", "v"), ("SET", "other", "v")])
        waiting, replies = in_background(
            lambda: client.call("MIGRATE", "127.0.0.1", target.port, "k", 0, 30_000)
        )
        connection = target.accept()
        received = connection.recv(1 << 16)
        assert b"SELECT" in received
        while b"RESTORE" not in received or not received.endswith(b"\r\n"):
            received += connection.recv(1 << 16)
        assert other.call("GET", "other") == b"$1\r\nv\r\n"
        assert other.call("INCR", "n") == b":1\r\n"
        blocked, read = in_background(lambda: third.call("SET", "k", "w", "GET"))
        assert other.call("PING") == b"+PONG\r\n"
        assert blocked.is_alive()
        connection.sendall(b"+OK\r\n+OK\r\n")
        waiting.join(10)
        blocked.join(10)
        assert replies == [b"+OK\r\n"]
        assert read == [b"$-1\r\n"]  # the key was migrated before the SET ran
        assert other.call("GET", "k") == b"$1\r\nw\r\n"


def test_who_copies_locks_nothing(source: Server, target: Target) -> None:
    with source.client(timeout=60) as client, source.client() as other:
        client.call("SET", "k", "v")
        waiting, replies = in_background(
            lambda: client.call("MIGRATE", "127.0.0.1", target.port, "k", 0, 30_000, "COPY")
        )
        connection = target.accept()
        received = b""
        while b"RESTORE" not in received:
            received += connection.recv(1 << 16)
        assert other.call("SET", "k", "w") == b"+OK\r\n"
        connection.sendall(b"+OK\r\n+OK\r\n")
        waiting.join(10)
        assert replies == [b"+OK\r\n"]
        assert other.call("GET", "k") == b"$1\r\nw\r\n"


def test_a_target_that_does_not_answer_ends_it_with_the_key_in_place(
    source: Server, target: Target
) -> None:
    with source.client(timeout=60) as client:
        client.call("SET", "k", "v")
        assert client.call("MIGRATE", "127.0.0.1", target.port, "k", 0, 50) == READING
        assert client.call("GET", "k") == b"$1\r\nv\r\n"
        assert client.call("SET", "k", "w") == b"+OK\r\n"


def test_what_was_acknowledged_before_the_end_has_gone(source: Server, target: Target) -> None:
    with source.client(timeout=60) as client:
        client.call("MSET", "{x}a", 1, "{x}b", 2)
        waiting, replies = in_background(
            lambda: client.call(
                *("MIGRATE", "127.0.0.1", target.port, "", 0, 30_000, "KEYS", "{x}a", "{x}b")
            )
        )
        connection = target.accept()
        received = b""
        while received.count(b"RESTORE") < 2 or b"{x}b" not in received:
            received += connection.recv(1 << 16)
        connection.sendall(b"+OK\r\n+OK\r\n")
        connection.shutdown(socket.SHUT_RDWR)
        waiting.join(10)
        assert replies == [READING]
        assert client.call("MGET", "{x}a", "{x}b") == b"*2\r\n$-1\r\n$1\r\n2\r\n"


def test_an_idle_connection_is_used_again_and_opened_anew_when_it_has_gone(
    source: Server, target: Target
) -> None:
    def move(connection: socket.socket | None) -> tuple[socket.socket, bytes]:
        client.call("SET", "k", "v")
        waiting, replies = in_background(
            lambda: client.call("MIGRATE", "127.0.0.1", target.port, "k", 0, 30_000)
        )
        connection = connection or target.accept()
        received = b""
        while b"RESTORE" not in received or b"\r\nk\r\n" not in received:
            received += connection.recv(1 << 16)
        connection.sendall(b"+OK\r\n" * (1 + (b"SELECT" in received)))
        waiting.join(10)
        assert replies == [b"+OK\r\n"]
        return connection, received

    def idle_connections() -> int:
        return int(source.info("stats").partition("migrate_cached_sockets:")[2].split()[0])

    with source.client(timeout=60) as client:
        connection, received = move(None)
        assert received.startswith(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*4\r\n")
        assert idle_connections() >= 1
        _, received = move(connection)
        assert received.startswith(b"*4\r\n")
        connection.close()
        _, received = move(None)
        assert received.startswith(b"*2\r\n$6\r\nSELECT\r\n")


def test_a_large_value_arrives(source: Server, server_pool: ServerPool) -> None:
    target = server_pool.get(Configuration(shards=4))
    with source.client(timeout=60) as client, target.client(timeout=60) as there:
        there.call("FLUSHALL")
        client.call("SETRANGE", "large", 50_000_000, "end")
        assert client.call("MIGRATE", "127.0.0.1", target.port, "large", 0, 30_000) == b"+OK\r\n"
        assert there.call("STRLEN", "large") == b":50000003\r\n"
        assert client.call("EXISTS", "large") == b":0\r\n"


@pytest.mark.parametrize("place", ["endpoint", "port", "script", "transaction"])
def test_it_is_logged_as_a_deletion(tmp_path: Path, server_pool: ServerPool, place: str) -> None:
    target = server_pool.get(Configuration(shards=4))
    extra = CLUSTER if place == "port" else ()
    server = ours(tmp_path, *LOGGED, *extra)
    with started(server):
        source = server.node(0) if place == "port" else server
        words = [*("MIGRATE", "127.0.0.1", target.port, "", 0, 30_000, "REPLACE"), "KEYS"]
        words += ["{x}a", "{x}b"]
        with source.client() as client:
            client.call("MSET", "{x}a", 1, "{x}b", 2, "{x}c", 3)
            if place == "transaction":
                replies = client.pipeline([("MULTI",), words, ("EXEC",)])
                assert replies[-1] == b"*1\r\n+OK\r\n"
            elif place == "script":
                call = "return redis.call(unpack(ARGV))"
                assert client.call("EVAL", call, 0, *words) == b"+OK\r\n"
            else:
                assert client.call(*words) == b"+OK\r\n"
            assert client.call("SET", "last", 1) == b"+OK\r\n"
        (log,) = tmp_path.glob("**/appendonly.aof.1.incr.aof")
        assert encode("DEL", "{x}a", "{x}b") in log.read_bytes()
        assert b"MIGRATE" not in log.read_bytes()


def test_nobody_hears_of_an_exec_before_it_is_complete(
    server_pool: ServerPool, target: Target
) -> None:
    server = server_pool.get(Configuration(shards=1, extra=CLUSTER))
    node = server.node(0)
    script = "return redis.call('PUBLISH', 'c', 'from the EXEC')"
    with node.client(timeout=60) as client, node.client() as here, server.client() as there:
        client.call("SET", "k", "v")
        for subscriber in (here, there):
            subscriber.call("SUBSCRIBE", "c")
        migrate = ("MIGRATE", "127.0.0.1", target.port, "k", 0, 30_000)
        waiting, _ = in_background(
            lambda: client.pipeline([("MULTI",), ("EVAL", script, 0), migrate, ("EXEC",)])[-1]
        )
        connection = target.accept()
        received = b""
        while b"RESTORE" not in received:
            received += connection.recv(1 << 16)
        for subscriber in (here, there):
            assert subscriber.call("PING") == b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"
        connection.sendall(b"+OK\r\n+OK\r\n")
        waiting.join(10)
        for subscriber in (here, there):
            assert b"from the EXEC" in subscriber.read_reply()


def test_an_exec_at_a_shards_port_is_logged_as_one(tmp_path: Path, server_pool: ServerPool) -> None:
    target = server_pool.get(Configuration(shards=4))
    server = ours(tmp_path, *LOGGED, *CLUSTER)
    with started(server):
        words = ("MIGRATE", "127.0.0.1", target.port, "{x}a", 0, 30_000, "REPLACE")
        with server.node(0).client() as client:
            client.call("SET", "{x}a", 1)
            replies = client.pipeline([("MULTI",), ("SET", "{x}b", 2), words, ("EXEC",)])
            assert replies[-1] == b"*2\r\n+OK\r\n+OK\r\n"
            assert client.call("SET", "{x}last", 1) == b"+OK\r\n"
        (log,) = tmp_path.glob("**/appendonly.aof.1.incr.aof")
        commands = ("MULTI",), ("SET", "{x}b", 2), ("DEL", "{x}a"), ("EXEC",)
        assert b"".join(encode(*command) for command in commands) in log.read_bytes()
