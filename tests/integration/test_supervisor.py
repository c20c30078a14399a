"""The router with fake workers and shards (fakes.py): startup, crashes and shutdown.

Each server runs as a separate process, on a free loopback port.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fake_server import FAKES, PATIENCE_SECONDS, Server, alive
from tests.support.patience import until

pytestmark = pytest.mark.extended


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """A directory with a short path, because Unix socket paths are limited to 107 bytes."""
    with tempfile.TemporaryDirectory(dir="/tmp") as path:
        yield Path(path)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    running = Server(tmp_path)
    try:
        until(lambda: "Ready to accept connections tcp" in running.text(), 10)
        yield running
    finally:
        running.process.kill()
        running.process.wait()


def test_a_killed_shard_is_restarted_with_the_next_epoch(server: Server) -> None:
    assert server.ask("admin CONFIG SET shard-loss-policy continue") == b"+OK\r\n"
    before = server.topology()
    assert before["shards"] == [[0, 1, True], [1, 1, True]]
    os.kill(server.pids("shard")[1], signal.SIGKILL)
    after = until(
        lambda: (found := server.topology())["shards"] == [[0, 1, True], [1, 2, True]] and found, 10
    )
    assert after["version"] > before["version"]
    assert after["slots"] == [[0, 8191, 0], [8192, 16383, 1]]
    assert "shard 1 exited" in server.text()


def test_a_killed_worker_is_restarted_and_its_connections_are_forgotten(server: Server) -> None:
    with socket.create_connection(("127.0.0.1", server.port), 5) as client:
        client.sendall(b"hello\n")
        _, index, _, pid = client.recv(100).split()
        os.kill(int(pid), signal.SIGKILL)
        epochs = [[0, 1], [1, 1]]
        epochs[int(index)][1] = 2
        until(lambda: server.topology()["workers"] == epochs, 10)
        until(lambda: b"connected_clients:1\r\n" in server.ask("admin INFO clients"), 10)


def test_what_dies_again_and_again_is_not_started_without_a_pause(server: Server) -> None:
    assert server.ask("admin CONFIG SET shard-loss-policy continue") == b"+OK\r\n"
    for epoch in (1, 2, 3):
        os.kill(server.pids("shard")[0], signal.SIGKILL)
        until(lambda epoch=epoch: server.topology()["shards"][0] == [0, epoch + 1, True], 10)
    assert server.topology()["shards"][1] == [1, 1, True]


def test_no_process_outlives_a_killed_router(server: Server) -> None:
    children = [*server.pids("shard"), *server.pids("worker")]
    assert len(children) == 4
    server.process.kill()
    server.process.wait()
    until(lambda: not any(map(alive, children)), seconds=1)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_ends_everything_in_order(server: Server, number: signal.Signals) -> None:
    children = [*server.pids("shard"), *server.pids("worker")]
    server.process.send_signal(number)
    assert server.process.wait(PATIENCE_SECONDS) == 0
    assert not any(map(alive, children))
    assert [path.name for path in server.directory.iterdir()] == ["log"]
    assert "Traceback" not in server.text()


def test_shutdown_is_a_command_too(server: Server) -> None:
    server.ask("admin SHUTDOWN NOSAVE")
    assert server.process.wait(PATIENCE_SECONDS) == 0


def test_a_process_that_does_not_end_is_killed_in_time(server: Server) -> None:
    assert server.ask("admin CONFIG SET shutdown-timeout 1") == b"+OK\r\n"
    stuck = server.pids("shard")[0]
    os.kill(stuck, signal.SIGSTOP)
    server.process.terminate()
    assert server.process.wait(PATIENCE_SECONDS) == 0
    assert not alive(stuck)


def test_a_port_in_use_is_said_as_redis_says_it(server: Server, tmp_path: Path) -> None:
    second = subprocess.run(
        [sys.executable, str(FAKES), "--port", str(server.port), "--bind", "127.0.0.1"],
        cwd=tempfile.mkdtemp(dir=tmp_path),
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        check=False,
    )
    assert second.returncode == 1
    assert (
        f"# Warning: Could not create server TCP listening socket 127.0.0.1:{server.port}: "
        "bind: Address already in use"
    ) in second.stdout
    assert f"# Failed listening on port {server.port} (tcp), aborting." in second.stdout


def test_a_changed_directive_reaches_every_worker_before_ok(server: Server) -> None:
    assert server.ask("admin CONFIG SET timeout 77") == b"+OK\r\n"
    assert {server.ask("config timeout") for _ in range(4)} == {b"77\n"}


def test_the_next_server_removes_what_a_killed_one_left(tmp_path: Path) -> None:
    first = Server(tmp_path)
    until(lambda: "Ready to accept" in first.text(), 10)
    first.process.kill()
    first.process.wait()
    assert len(list(tmp_path.glob("shardis-*"))) == 1
    second = Server(tmp_path)
    try:
        until(lambda: "Ready to accept" in second.text(), 10)
        assert len(list(tmp_path.glob("shardis-*"))) == 1
    finally:
        second.process.terminate()
        assert second.process.wait(PATIENCE_SECONDS) == 0


@pytest.mark.parametrize("words", [["--loadmodule", "a"], ["--nosuch", "1"], ["missing.conf"]])
def test_a_wrong_configuration_stops_the_start(words: list[str]) -> None:
    done = subprocess.run(
        [sys.executable, str(FAKES), *words], capture_output=True, timeout=10, check=False
    )
    assert done.returncode == 1
    assert done.stderr or done.stdout  # as in Redis, an unreadable file is logged to stdout


def test_what_a_client_has_ordered_is_done_though_its_worker_dies(server: Server) -> None:
    """CONFIG SET io-workers 3 completes even if the worker that forwarded it dies.

    Regression: the router stopped halfway through the change, and never started the third worker.
    """
    with socket.create_connection(("127.0.0.1", server.port), 5) as client:
        client.sendall(b"last CONFIG SET io-workers 3\n")
        assert client.recv(100) == b""
    until(lambda: len(pids := server.pids("worker")) == 3 and all(map(alive, pids)), 10)
