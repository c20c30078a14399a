"""shardis.Server: a server that a program starts, configures and ends with."""

from __future__ import annotations

import gc
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import shardis
from shardis.server import Server, ServerError
from tests.support import processes
from tests.support.resp_client import RespClient
from tests.support.servers import ROOT, free_port

PROGRAM = """
import shardis, sys
with shardis.Server(shards=1, io_workers=1) as server:
    print(server.pid, flush=True)
    sys.stdin.read()
"""
GONE_SECONDS = 30.0


def ask(server: Server, *words: str) -> bytes:
    with RespClient(server.port) as client:
        return client.call(*words)


def test_directives_are_arguments(tmp_path: Path) -> None:
    with Server(
        shards=1, io_workers=1, maxmemory="5mb", appendonly=True, dir=tmp_path, port=free_port()
    ) as server:
        assert ask(server, "CONFIG", "GET", "maxmemory").split()[-1] == b"5242880"
        assert ask(server, "SET", "key", "value") == b"+OK\r\n"
        assert server.url == f"redis://127.0.0.1:{server.port}"
        assert "running" in repr(server)
        server.stop()
        assert server.pid == 0
        server.start()  # its data are in a folder of the caller's
        assert ask(server, "GET", "key") == b"$5\r\nvalue\r\n"
        server.flush()
        assert ask(server, "DBSIZE") == b":0\r\n"


def test_a_server_with_a_password_can_be_emptied() -> None:
    with Server(shards=1, io_workers=1, requirepass="secret word") as server:
        server.flush()
        assert ask(server, "PING").startswith(b"-NOAUTH")


def test_what_a_server_refuses_is_an_error_with_the_reason() -> None:
    with pytest.raises(ServerError, match="no-such-directive"):
        Server(no_such_directive=1).start()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        server = Server(port=taken.getsockname()[1], shards=1, io_workers=1)
        with pytest.raises(ServerError, match="Address already in use"):
            server.start()
        assert not server.running
    with pytest.raises(ServerError, match="is not responding"):
        server.flush()


def test_a_server_that_nobody_knows_any_more_ends() -> None:
    server = shardis.Server(shards=1, io_workers=1).start()
    pids = processes.tree(server.pid)
    del server
    gc.collect()
    assert not processes.wait_gone(pids, GONE_SECONDS)


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_a_server_ends_with_its_program(number: signal.Signals) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    ) as program:
        assert program.stdout is not None
        pids = processes.tree(int(program.stdout.readline()))
        assert len(pids) == 3
        directory = Path(f"/proc/{pids[0]}/cwd").readlink()
        assert directory.is_dir()
        program.send_signal(number)
        assert not processes.wait_gone(pids, GONE_SECONDS)
    assert not directory.exists()
