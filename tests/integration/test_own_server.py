"""shardis.Server, which lets a Python program start, configure and stop its own server."""

from __future__ import annotations

import gc
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import redis

import shardis
from shardis.server import Server, ServerError
from tests.support import processes
from tests.support.resp_client import RespClient
from tests.support.servers import ROOT, free_port

pytestmark = pytest.mark.extended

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
        server.start()  # the data survives in the caller's directory
        assert ask(server, "GET", "key") == b"$5\r\nvalue\r\n"
        server.flush()
        assert ask(server, "DBSIZE") == b":0\r\n"


def test_a_server_with_a_password_can_be_emptied() -> None:
    with Server(shards=1, io_workers=1, requirepass="secret word") as server:
        server.flush()
        assert ask(server, "PING").startswith(b"-NOAUTH")


@pytest.mark.parametrize("is_relative", [False, True])
def test_a_server_with_only_a_unix_socket_can_be_emptied(tmp_path: Path, is_relative: bool) -> None:
    paths = {"dir": tmp_path, "unixsocket": "s" if is_relative else tmp_path / "s"}
    with (
        Server(shards=1, io_workers=1, port=0, requirepass="a b", **paths) as server,
        redis.from_url(server.url) as client,
    ):
        client.set("key", "value")
        server.flush()
        assert client.dbsize() == 0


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


@pytest.mark.parametrize("where", [{"dir": "."}, {"dir": Path("data")}, {"include": "outer.conf"}])
def test_a_relative_dir_keeps_its_data(tmp_path, monkeypatch, where):
    monkeypatch.chdir(tmp_path)
    Path("data").mkdir()
    Path("outer.conf").write_text("include inner.conf\n")
    Path("inner.conf").write_text("dir ./data\n")
    server = Server(shards=1, io_workers=1, save="3600 1", logfile="my.log", **where)
    monkeypatch.chdir("/")
    with server:
        ask(server, "SET", "precious", "1")
    directory = tmp_path / where.get("dir", "data")
    assert b"precious" in (directory / "dump.rdb").read_bytes()
    assert (directory / "my.log").exists()


def test_other_relative_paths_start_at_the_current_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("acl").write_text("user reader on nopass\n")
    Path("conf").write_text("shards 1\nio-workers 1\n")
    files = {"aclfile": "acl", "include": "conf", "logfile": "log", "pidfile": "pid"}
    with Server(unixsocket="s", **files) as server:
        assert b"reader" in ask(server, "ACL", "USERS")
        ask(server, "SAVE")
        assert {path.name for path in tmp_path.iterdir()} == {"s", *files.values()}


def test_the_programs_modules_do_not_shadow_the_servers(tmp_path, monkeypatch):
    others = ("zmq", "msgpack", "sortedcontainers", "router", "shardis", "sitecustomize")
    for name in (*sys.stdlib_module_names, *others):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('shadowed')\n")
    server = Server(shards=1, io_workers=1, dir=tmp_path)
    with monkeypatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        patch.setenv("PYTHONPATH", str(tmp_path))
        server.start()
    with server:
        assert ask(server, "SET", "a", "1") == b"+OK\r\n"


def test_a_final_save_that_fails_is_an_error(tmp_path):
    with Server(shards=1, io_workers=1, save="3600 1", dir=tmp_path) as server:
        ask(server, "SET", "a", "1")
        (tmp_path / "dump.rdb" / "in the way").mkdir(parents=True)
        with pytest.raises(ServerError, match="may not have saved"):
            server.stop(timeout=0.3)
        assert not server.running


def test_the_url_has_the_password():
    with Server(shards=1, io_workers=1, requirepass="p@ss:/ w%41é?#") as server:
        with redis.Redis.from_url(server.url) as client:
            assert client.ping()
        assert "ss" not in repr(server)


def test_none_leaves_a_directive_at_its_default():
    unset = dict.fromkeys(("requirepass", "port", "bind", "dir", "maxmemory", "logfile"))
    with Server(shards=1, io_workers=1, **unset) as server:
        assert ask(server, "SET", "a", "1") == b"+OK\r\n"
        assert server.url == f"redis://127.0.0.1:{server.port}"


INTERRUPTED = """
import os, shardis, signal
with shardis.Server(shards=1, io_workers=1) as server:
    try:
        os.killpg(0, signal.SIGINT)  # as the terminal does
        signal.pause()
    except KeyboardInterrupt:
        server.flush()
    assert os.getsid(server.pid) != os.getsid(0)
"""


def test_ctrl_c_interrupts_only_the_program():
    program = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    subprocess.run(
        [sys.executable, "-c", program + INTERRUPTED],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        start_new_session=True,
        timeout=GONE_SECONDS,
        check=True,
    )
