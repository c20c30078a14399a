"""A stopped process is detected, reported and optionally replaced, and blocks no other work."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import threading
import time
from collections.abc import Callable

import pytest

from tests.support import timings
from tests.support.moving import PATIENCE_SECONDS
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.resp_client import encode
from tests.support.servers import Shardis
from tests.support.shardctl import shardctl
from tests.support.slots import SLOTS, slot

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]
TIMEOUT_SECONDS = 30.0


def info(server: Shardis) -> str:
    with server.client() as client:
        return client.call("INFO", "everything").decode()


@pytest.mark.timed
def test_a_stopped_shard_is_shown_as_stuck(own_server: Callable[..., Shardis]) -> None:
    """INFO and `shardctl status` show a shard that is frozen by SIGSTOP as stuck.

    Regression: INFO showed the shard as up with 0 keys, and shardctl found no server.
    """
    server = own_server(shards=2, workers=1)
    pid = server.shard_pids()[1]
    with stopped(pid), server.client() as client:
        until(
            lambda: f"shard1:state=stuck,pid={pid}" in info(server),
            TIMEOUT_SECONDS,
            "it is not shown",
            ignoring=(),
        )
        assert "shard0:state=up" in info(server)
        begun = time.monotonic()
        shown = shardctl(server, "status")
        assert shown.returncode == 1, shown.stderr
        assert "stuck" in shown.stdout
        assert client.call("CLIENT", "LIST").startswith(b"$")
        assert client.call("CONFIG", "SET", "hz", "20") == b"+OK\r\n"
        timings.record("admin commands with a stuck shard, s", time.monotonic() - begun)
        assert client.call("PING") == b"+PONG\r\n"
    until(lambda: "shard1:state=up" in info(server), TIMEOUT_SECONDS, "still stuck", ignoring=())
    log = server.log()
    assert log.count(f"shard 1 (pid {pid}) is stuck") == 1
    assert "shard 1 (pid" in log.partition("responding again")[0].splitlines()[-1]


def test_nobody_waits_for_a_stopped_shard_who_does_not_need_it(
    own_server: Callable[..., Shardis],
) -> None:
    """While one shard is suspended, commands that need only other shards still run.

    Regression: a FLUSHALL that waited for the suspended shard kept the other shards locked.
    """
    server = own_server(shards=2, workers=1)
    keys = {slot(key.encode()) * 2 // SLOTS: key for key in map(str, range(10))}
    patient = server.client(timeout=PATIENCE_SECONDS)
    with stopped(server.shard_pids()[1]), server.client() as client, patient as other:
        client.send(encode("FLUSHALL"))
        assert other.call("SET", keys[0], 1) == b"+OK\r\n"
        assert client.read_reply().startswith(b"-LOADING")
        assert client.call("MSET", keys[0], 2, keys[1], 2).startswith(b"-LOADING")
        assert other.call("GET", keys[0]) == b"$1\r\n1\r\n"
    until(lambda: "shard1:state=up" in info(server), TIMEOUT_SECONDS, "still stuck", ignoring=())
    with server.client() as client:
        assert client.call("DBSIZE") == b":1\r\n"


def test_a_stopped_worker_is_replaced(own_server: Callable[..., Shardis]) -> None:
    server = own_server(shards=1, workers=2, extra=("--worker-stuck-timeout", "2"))
    # The first worker serves before the others have started, but supervision begins only once all
    # are up.
    until(
        lambda: "Ready to accept" in server.log(), TIMEOUT_SECONDS, "it does not start", ignoring=()
    )
    pid = server.worker_pids()[0]
    with stopped(pid):
        until(
            lambda: "worker 0 exited" in server.log() and "worker 0 is ready again" in server.log(),
            TIMEOUT_SECONDS,
            "it is not replaced",
            ignoring=(),
        )
    for _ in range(20):
        with server.client() as client:
            assert client.call("PING") == b"+PONG\r\n"


def test_a_stopped_shard_is_replaced_if_that_is_configured(
    own_server: Callable[..., Shardis],
) -> None:
    server = own_server(shards=2, workers=1)
    with server.client() as client:
        assert client.call("CONFIG", "SET", "shard-stuck-timeout", "3") == b"+OK\r\n"
    with stopped(server.shard_pids()[0]):
        until(
            lambda: "shard 0 is ready again" in server.log(),
            TIMEOUT_SECONDS,
            "it is not replaced",
            ignoring=(),
        )


def test_a_long_command_is_no_reason_to_be_killed(own_server: Callable[..., Shardis]) -> None:
    server = own_server(
        shards=1, workers=1, extra=("--shard-stuck-timeout", "2", "--worker-stuck-timeout", "2")
    )
    pid = server.shard_pids()[0]
    with server.client(timeout=60.0) as client, server.client() as other:
        client.call("DEBUG", "POPULATE", "1000000")
        client.send(b"".join([b"*2\r\n$4\r\nKEYS\r\n$3\r\n*x*\r\n"] * 12))
        begun = time.monotonic()
        while time.monotonic() - begun < 4.0:
            assert b"redis_version" in other.call("INFO", "server")
            time.sleep(0.2)
        assert server.shard_pids()[0] == pid


def test_who_can_t_be_told_of_lost_rights_is_ended(own_server: Callable[..., Shardis]) -> None:
    """A worker that misses an ACL change is killed, or it could later apply the old rules."""
    server = own_server(shards=1, workers=2, extra=("--worker-stuck-timeout", "0"))
    until(
        lambda: "Ready to accept" in server.log(), TIMEOUT_SECONDS, "it does not start", ignoring=()
    )
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client(timeout=20.0)) for _ in range(12)]
        for victim in (0, 1):  # all clients may be on the same worker
            pid = server.worker_pids()[victim]
            os.kill(pid, signal.SIGSTOP)
            for client in clients:
                client.send(encode("PING"))
            living = next((client for client in clients if client.read_available(1, 0.2)), None)
            if living is not None:
                break
            os.kill(pid, signal.SIGCONT)
            for client in clients:
                assert client.read_reply() == b"+PONG\r\n"
        assert living is not None
        assert living.call("ACL", "SETUSER", "someone", "off") == b"+OK\r\n"
    until(
        lambda: f"worker {victim} exited" in server.log(),
        TIMEOUT_SECONDS,
        "it goes on",
        ignoring=(),
    )


class Streams:
    """Clients that send without waiting for replies, so that requests are always in flight."""

    def __init__(self, server: Shardis, count: int = 4) -> None:
        self.sockets = [socket.create_connection(("127.0.0.1", server.port)) for _ in range(count)]
        self.threads = [
            threading.Thread(target=work, args=(one,))
            for one in self.sockets
            for work in (self.send, self.read)
        ]
        self.served = threading.Event()

    def __enter__(self) -> Streams:
        for thread in self.threads:
            thread.start()
        assert self.served.wait(PATIENCE_SECONDS)
        return self

    def __exit__(self, *_: object) -> None:
        for one in self.sockets:
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        for thread in self.threads:
            thread.join()
        for one in self.sockets:
            one.close()

    def send(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                client.sendall(encode("INCR", "counter") * 100)

    def read(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while client.recv(1 << 16):
                self.served.set()


def test_a_server_ends_though_its_clients_never_pause(own_server: Callable[..., Shardis]) -> None:
    """SIGTERM stops the server cleanly, even while clients send requests nonstop.

    Regression: the workers would not exit until no request was in flight, so they had to be killed.
    """
    server = own_server()
    assert server.process is not None
    with Streams(server):
        server.process.terminate()
        assert server.process.wait(PATIENCE_SECONDS) == 0
    assert "did not exit in time" not in server.log()
