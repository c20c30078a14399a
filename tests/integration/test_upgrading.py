"""Live upgrades: a new process replaces a running server, and clients lose nothing.

Both processes run the same version here. The tests check that the old server releases each of its
resources, or hands it over to the new one.
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from persistence.files.ownership import DirectoryLocks
from tests.support import processes
from tests.support.moving import PATIENCE_SECONDS, Load
from tests.support.patience import until
from tests.support.replicas import follow
from tests.support.retrying import Retrying
from tests.support.servers import ROOT, Shardis
from tests.support.shardctl import as_json, command

pytestmark = [pytest.mark.extended, pytest.mark.fresh_interpreter]
LOGGED = ("--appendonly", "yes")
KEYS = 1000


@pytest.fixture
def start(own_server: Callable[..., Shardis]) -> Callable[..., Shardis]:
    """A function that starts a server, which is stopped after the test even if it was upgraded."""

    def begin(*extra: str, shards: int = 2, workers: int = 2) -> Shardis:
        return own_server(shards=shards, workers=workers, extra=extra)

    return begin


def upgrade(server: Shardis, code: int = 0) -> Any:
    """Run `shardctl upgrade`, expect the exit code `code`, and return its JSON output."""
    return as_json(server, "upgrade", "--grace", 1, code=code)


def fill(server: Shardis) -> None:
    with server.client() as client:
        client.pipeline([("SET", f"key:{number}", "x") for number in range(KEYS)])


def check(server: Shardis) -> None:
    with server.client() as client:
        found = client.pipeline([("GET", f"key:{number}") for number in range(KEYS)])
        assert found == [b"$1\r\nx\r\n"] * KEYS


@pytest.mark.parametrize("extra", [(), LOGGED], ids=["", "logged"])
def test_clients_that_retry_once_see_no_error(start, extra: tuple[str, ...]) -> None:
    server = start(*extra, "--pidfile", "server.pid", "--unixsocket", "server.sock")
    fill(server)
    retrying = Retrying(server)
    with Load(retrying, clients=6) as load:  # type: ignore[arg-type]
        found = upgrade(server)
    assert not load.problems, (load.problems, server.log())
    assert retrying.reconnects >= len(retrying.clients)
    check(server)
    assert found["state"] == "done"
    assert 0 < found["pause_ms"] < PATIENCE_SECONDS * 1000
    assert server.process.wait(PATIENCE_SECONDS) == 0
    assert found["pid"] != server.pid
    assert (server.directory / "server.pid").read_text() == f"{found['pid']}\n"
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(PATIENCE_SECONDS)
        client.connect(str(server.directory / "server.sock"))
        client.sendall(b"SHUTDOWN NOSAVE\r\n")
        assert client.recv(100) == b""
    assert processes.wait_gone(server.pids(), PATIENCE_SECONDS) == []
    assert not (server.directory / "server.pid").exists()


def test_clusters_keep_their_nodes(start) -> None:
    server = start("--cluster-enabled", "yes", workers=1)
    fill(server)
    with server.node(1).client() as client:
        name = client.call("CLUSTER", "MYID")
    assert upgrade(server)["state"] == "done"
    check(server)
    with server.node(1).client() as client:
        assert client.call("CLUSTER", "MYID") == name


def test_systemd_learns_which_process_is_the_server(
    start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "notify")
    monkeypatch.setenv("NOTIFY_SOCKET", path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        systemd.bind(path)
        systemd.settimeout(PATIENCE_SECONDS)
        server = start("--supervised", "systemd")
        with server.client() as client:
            assert b"process_supervised:systemd\r\n" in client.call("INFO", "server")
        with subprocess.Popen(command(server, "upgrade"), cwd=ROOT) as asks:
            told: list[tuple[int, str]] = []
            while not told or "READY" not in told[-1][1] or told[-1][0] == server.pid:
                data, extra, _, _ = systemd.recvmsg(1000, 1000)
                for _, kind, content in extra:
                    if kind == socket.SCM_RIGHTS:
                        os.close(int.from_bytes(content[:4], sys.byteorder))
                    else:
                        sender = int.from_bytes(content[:4], sys.byteorder)
                told.append((sender, data.decode()))
            assert asks.wait(PATIENCE_SECONDS) == 0
    new = told[-1][0]
    assert (server.pid, f"MAINPID={new}\n") in told
    assert told.index((server.pid, f"MAINPID={new}\n")) < len(told) - 1
    assert processes.process(new).parent not in (server.pid, os.getpid())
    assert not any("STOPPING" in text for _, text in told)


def test_a_version_that_cannot_start_changes_nothing(start) -> None:
    server = start("--enable-protected-configs", "yes")
    fill(server)
    with server.client() as client:
        assert client.call("CONFIG", "SET", "dbfilename", "other.rdb") == b"+OK\r\n"
        found = upgrade(server, code=1)
        assert "dbfilename" in found["error"]
        assert client.call("PING") == b"+PONG\r\n"  # the client was not even disconnected
    check(server)
    server.stop()


def test_a_server_that_cannot_save_goes_on(start) -> None:
    server = start("--cluster-enabled", "yes")
    fill(server)
    (server.directory / "shard-1" / "temp-1.rdb").mkdir(parents=True)
    assert "can't be saved" in upgrade(server, code=1)["error"]
    check(server)
    with server.node(0).client() as client:
        assert client.call("PING") == b"+PONG\r\n"
    server.stop()


def test_a_server_that_cannot_write_its_log_goes_on(
    start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The upgrade is refused, because writes that are missing from the AOF would be lost."""
    monkeypatch.setenv("SHARDIS_DISK_TRACE", str(tmp_path))
    server = start(*LOGGED, shards=1)
    with server.client() as client:
        (tmp_path / "faults").write_text(f"write {errno.ENOSPC} incr\n")
        assert client.call("SET", "a", 1) == b"+OK\r\n"
    assert "can't be saved" in upgrade(server, code=1)["error"]
    with server.client() as client:
        assert client.call("GET", "a") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("extra", [(), LOGGED], ids=["", "logged"])
def test_the_old_version_goes_on_when_the_new_one_cannot_load(start, extra) -> None:
    server = start(*extra, "--pidfile", "server.pid", "--unixsocket", "server.sock")
    fill(server)
    if extra:  # the server writes its initial slot map just after startup
        until((server.directory / "shards.slots").exists)
    (server.directory / "shards.slots").write_text("nonsense\n")
    with server.client() as client:
        digest = client.call("SCRIPT", "LOAD", "return 7").split()[1]
    found = upgrade(server, code=1)
    with server.client() as client:
        assert client.call("EVALSHA", digest, 0) == b":7\r\n"
    assert found["pid"] == server.pid
    assert "exited before it was ready" in found["error"]
    check(server)
    assert (server.directory / "server.pid").read_text() == f"{server.pid}\n"
    assert (server.directory / "server.sock").exists()
    assert not DirectoryLocks().lock(server.directory, exclusive=True)
    (server.directory / "shards.slots").unlink()
    assert upgrade(server)["state"] == "done"
    check(server)


def test_a_server_can_be_ended_while_the_new_one_loads(start) -> None:
    server = start("--key-load-delay", "100000")
    fill(server)
    with server.client() as client:
        client.call("SHARDIS", "UPGRADE", 0)
    while server.log(1000).count("Server initialized") < 2:
        time.sleep(0.01)
    server.process.send_signal(signal.SIGTERM)
    assert server.process.wait(PATIENCE_SECONDS) == 0
    assert processes.wait_gone(server.pids(), PATIENCE_SECONDS) == []


def test_a_crash_and_restart_end_the_wait_for_an_upgrade(start) -> None:
    server = start("--key-load-delay", "100000", shards=1, workers=1)
    fill(server)
    words = command(server, "upgrade", "--json")
    with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE) as waiting:
        try:
            until(lambda: server.log(1000).count("Server initialized") == 2)
            server.kill()
            server.directory.mkdir(parents=True)
            server.start()
            found = json.loads(waiting.communicate(timeout=PATIENCE_SECONDS)[0])
        finally:
            waiting.kill()
    assert (waiting.returncode, found["state"], found["pid"]) == (1, "interrupted", server.pid)


def test_clients_wait_for_a_long_load_and_find_their_scripts(start) -> None:
    server = start("--key-load-delay", "3000")
    fill(server)
    with server.client() as client:
        client.call("FT.CREATE", "index", "SCHEMA", "t", "TAG")
        client.call("SCRIPT", "LOAD", "return 1")
        client.call("EVAL", "return 2", 1, "a")
        client.call("SHARDIS", "UPGRADE", 0)
    until(lambda: server.log(1000).count("Server initialized") == 2)
    with server.client(timeout=PATIENCE_SECONDS) as client:
        assert client.call("DBSIZE") == b":%d\r\n" % KEYS
        until(lambda: "Search indexes built" in server.log(1000))  # or queries could time out
        for number in (1, 2):
            digest = hashlib.sha1(b"return %d" % number).hexdigest()
            for key in "ab":
                assert client.call("EVALSHA", digest, 1, key) == b":%d\r\n" % number


@pytest.mark.skipif(not shutil.which("tini"), reason="tini is not installed")
@pytest.mark.parametrize("script", ["", """sh -c '"$@"; exit' sh"""], ids=["direct", "script"])
def test_an_upgrade_is_refused_under_tini(start, monkeypatch, script: str) -> None:
    monkeypatch.setenv("SHARDIS_TEST_WRAPPER", f"tini -s -- {script}")
    with start(shards=1, workers=1).client() as client:
        assert b"can't upgrade under tini" in client.call("SHARDIS", "UPGRADE", 0)
        assert client.call("PING") == b"+PONG\r\n"


def test_sentinels_hear_from_a_primary_that_loads(start, oracle) -> None:
    server = start("--key-load-delay", "1000000", "--repl-diskless-sync-delay", "0")
    fill(server)
    follow(oracle, server)
    with server.client() as client:
        client.call("SHARDIS", "UPGRADE", 0)
    until(lambda: server.log(1000).count("Server initialized") == 2)
    with server.client(timeout=PATIENCE_SECONDS) as client:
        assert client.call("PING").startswith(b"-LOADING")
        assert b"role:master" in client.call("INFO")
