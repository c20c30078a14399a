"""Data survives a badly timed SIGTERM, a deleted socket directory and a wrong `appendonly`."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.test_deploy import answers
from tests.support.durable import LOGGED, ours, started
from tests.support.patience import until
from tests.support.servers import Server, Shardis
from tests.support.shardctl import as_json

pytestmark = [pytest.mark.extended, pytest.mark.safety]

OK = b"+OK\r\n"
SECONDS_MAX = 60


def call(server: Server, *words: str | bytes | int) -> bytes:
    with server.client(timeout=SECONDS_MAX) as client:
        return client.call(*words)


def sharded(directory: Path, *options: str) -> Shardis:
    """Return a server with three shards, where the keys b, c and a are on shards 0, 1 and 2."""
    return ours(directory, *options, shards=3, workers=2)


def wait_for_log(server: Server, text: str) -> None:
    until(lambda: text in server.log(200), SECONDS_MAX)


def delete_sockets(server: Server, sockets: Path) -> None:
    """Delete `sockets` with the server suspended, so that it cannot recreate them halfway."""
    os.kill(server.pid, signal.SIGSTOP)
    try:
        shutil.rmtree(sockets)
    finally:
        os.kill(server.pid, signal.SIGCONT)


@pytest.fixture
def sockets(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The parent of the server's socket directory. tmp_path is too long for Unix socket paths."""
    tempfile.gettempdir()  # cache this process's temp directory before TMPDIR changes
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        monkeypatch.setenv("TMPDIR", folder)
        yield Path(folder)


@pytest.mark.parametrize("options", [("--save", "3600 1"), LOGGED, ("--save", "3600 1", *LOGGED)])
def test_sigterm_right_after_a_shard_died_saves_and_exits(
    tmp_path: Path, options: tuple[str, ...]
) -> None:
    with started(server := sharded(tmp_path, *options)):
        call(server, "SET", "c", 1)
        call(server, "SAVE")
        call(server, "MSET", "a", 1, "b", 1)
        os.kill(server.shard_pids()[1], signal.SIGKILL)
        server.stop()
    with started(server := sharded(tmp_path, *options)):
        # Without the AOF, the crash takes every shard back to the snapshot.
        found = call(server, "EXISTS", "a", "b"), call(server, "EXISTS", "c")
        assert found == (b":2\r\n" if "--appendonly" in options else b":0\r\n", b":1\r\n")


@pytest.mark.parametrize(
    "options", [(), ("--cluster-enabled", "yes", "--zeromq-io-threads", "yes")]
)
def test_processes_restart_after_the_socket_directory_is_deleted(
    tmp_path: Path, sockets: Path, options: tuple[str, ...]
) -> None:
    with started(server := sharded(tmp_path, *LOGGED, *options)):
        call(server, "MSET", "a", 1, "b", 1, "c", 1)
        victims = {"shard 1": server.shard_pids()[1], "worker 0": server.worker_pids()[0]}
        for name, pid in victims.items():
            delete_sockets(server, sockets)
            os.kill(pid, signal.SIGKILL)
            wait_for_log(server, f"{name} is ready again")
            until(lambda: call(server, "EXISTS", "a", "b", "c") == b":3\r\n", SECONDS_MAX)
        assert call(server, "SAVE") == OK
        server.stop()
    assert not list(sockets.iterdir())


def test_shards_follow_the_topology_while_the_socket_directory_cannot_be_recreated(
    tmp_path: Path, sockets: Path
) -> None:
    """The server keeps serving while a worker cannot restart for lack of a socket directory.

    Regression: the failure to bind that worker's socket aborted every topology update, so the other
    processes were not told of changes.
    """
    with started(server := sharded(tmp_path)):
        call(server, "MSET", "a", 1, "b", 1, "c", 1)
        shards, workers = server.shard_pids(), server.worker_pids()
        os.kill(server.pid, signal.SIGSTOP)
        shutil.rmtree(sockets)
        sockets.touch()
        os.kill(server.pid, signal.SIGCONT)
        try:
            os.kill(workers[0], signal.SIGKILL)
            wait_for_log(server, "socket directory is unavailable")
            assert call(server, "INCR", "a") == b":2\r\n"
            assert call(server, "SAVE") == OK
        finally:
            sockets.unlink()
        wait_for_log(server, "worker 0 is ready again")
        for _ in range(10):
            assert call(server, "EXISTS", "a", "b", "c") == b":3\r\n"
        assert server.shard_pids() == shards
        assert "Traceback" not in server.log(1000)


def test_a_long_load_is_unhealthy_and_outlives_the_socket_directory(
    tmp_path: Path, sockets: Path
) -> None:
    """Workers still reach the shards if the socket directory is deleted while the data loads.

    That is a risk because shards bind their sockets before loading, but workers connect after it.
    """
    with started(server := sharded(tmp_path)):
        call(server, "DEBUG", "POPULATE", 30_000)
        call(server, "SAVE")
    server = sharded(tmp_path, "--key-load-delay", "10000", "--requirepass", "secret")
    try:
        server.start(wait=False)
        until(lambda: call(server, "PING").startswith(b"-NOAUTH"), SECONDS_MAX)
        assert answers(server.port) == 1
        delete_sockets(server, sockets)
        with server.client(timeout=SECONDS_MAX) as client:
            client.call("AUTH", "secret")
            assert client.call("CONFIG", "SET", "key-load-delay", 0) == OK
            wait_for_log(server, "Ready to accept")
            for key in "abc":
                assert client.call("SET", key, bytes(4 << 20)) == OK  # uses the large-value link
        assert answers(server.port) == 0
    finally:
        server.kill()


def test_a_server_that_cannot_save_is_still_healthy(tmp_path: Path) -> None:
    with started(server := sharded(tmp_path, "--save", "3600 1")):
        (tmp_path / "shard-1").touch()
        call(server, "BGSAVE")
        until(lambda: call(server, "PING").startswith(b"-MISCONF"), SECONDS_MAX)
        assert answers(server.port) == 0


def test_doctor_reports_a_snapshot_that_was_not_loaded(tmp_path: Path) -> None:
    with started(server := sharded(tmp_path, *LOGGED)):
        assert call(server, "SET", "a", 1) == call(server, "SAVE") == OK
    (tmp_path / "dump.rdb").write_bytes(b"REDIS0011\xff" + bytes(8))
    with started(server := sharded(tmp_path, *LOGGED)):
        assert "not loaded" in as_json(server, "doctor", code=1)["findings"][0]["what"]
        call(server, "SAVE")
        assert b"unloaded" not in call(server, "INFO", "persistence")


@pytest.mark.parametrize("command", ["BGSAVE", "BGREWRITEAOF"])
def test_a_background_job_can_be_requested_from_every_node(tmp_path: Path, command: str) -> None:
    with started(server := sharded(tmp_path, *LOGGED, "--cluster-enabled", "yes")):
        call(server, "DEBUG", "POPULATE", 1000)
        call(server, "CONFIG", "SET", "rdb-key-save-delay", 100_000_000)
        for node in (0, 1):
            assert call(server.node(node), command).endswith(b"started\r\n")
        call(server.node(2), "SET", "a", "after the snapshot point")
        outcome = b"scheduled" if command == "BGSAVE" else b"started"
        assert outcome in call(server.node(2), command)
        for again in (server, server.node(0), server.node(1)):
            assert b"already in progress" in call(again, command)
