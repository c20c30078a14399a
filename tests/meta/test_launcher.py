"""A server forked by the test launcher behaves like one started with exec.

Tests that need a fresh interpreter, or that change the environment, still get an exec'd server.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.faulty_disk import FaultyDisk
from tests.support.launcher import ROOT, Forked, ForkServer
from tests.support.servers import Shardis
from tests.support.shardctl import shardctl

pytestmark = [
    pytest.mark.long,
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.skipif("SHARDIS_TEST_WRAPPER" in os.environ, reason="a wrapper may prevent forks"),
]


def observe(server: Shardis) -> list[object]:
    """Return facts about the server, such as its config, command lines and signal masks.

    Its port and directory are removed from them, so that two servers can be compared.
    """
    proc = Path(f"/proc/{server.pid}")
    status = dict(line.split(":", 1) for line in (proc / "status").read_text().splitlines())
    with server.client() as client:
        words = client.call("CONFIG", "GET", "*").decode().split("\r\n")
        commands = client.call("COMMAND")
    texts = [
        *(word for word in words if not word.startswith("$")),
        *(os.readlink(proc / name) for name in ("cwd", "fd/0", "fd/1", "fd/2")),
        *sorted(map(processes.command_line, server.pids())),
        *(status[name] for name in ("SigBlk", "SigIgn", "SigCgt", "Threads", "Umask")),
    ]
    own = str(server.directory), str(server.port)
    shared = [text.replace(own[0], "").replace(own[1], "") for text in texts]
    return [shared, commands, os.getsid(server.pid) == server.pid]


def test_a_forked_server_looks_like_one_executed_for_a_changed_environment(
    own_server: Callable[..., Shardis], monkeypatch: pytest.MonkeyPatch
) -> None:
    forked = own_server()
    monkeypatch.setenv("ANY_VARIABLE", "1")
    executed = own_server()
    assert isinstance(forked.process, Forked)
    assert isinstance(executed.process, subprocess.Popen)
    assert observe(forked) == observe(executed)


def test_a_server_is_forked_with_the_library_that_its_prefix_preloads(
    own_server: Callable[..., Shardis], tmp_path: Path
) -> None:
    server = FaultyDisk(tmp_path).attach(Shardis())
    try:
        assert isinstance(server.start().process, Forked)
        assert "faulty_disk.so" in processes.loaded_code([server.pid])
        assert "faulty_disk.so" not in processes.loaded_code([own_server().pid])
    finally:
        server.kill()


@pytest.mark.fresh_interpreter
def test_a_marked_test_executes_its_server(own_server: Callable[..., Shardis]) -> None:
    assert isinstance(own_server().process, subprocess.Popen)


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 0), (signal.SIGKILL, -9)])
def test_a_forked_server_reports_its_exit_status(
    own_server: Callable[..., Shardis], number: int, code: int
) -> None:
    process = own_server().process
    assert isinstance(process, Forked)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(0.01)
    process.send_signal(number)
    assert process.wait(30) == process.poll() == code


def test_servers_die_with_the_fork_server() -> None:
    server = Shardis()
    parent = ForkServer({**os.environ, "PYTHONPATH": str(ROOT)})
    try:
        place = {"directory": str(server.directory), "log": str(server.log_path)}
        pid = parent.ask(command=server.command(), environment={}, **place)
        server.wait_until_loaded()
        pids = processes.tree(pid)
        assert len(pids) == 5
        parent.process.kill()
        assert processes.wait_gone(pids, 30) == []
        with pytest.raises(ConnectionError):
            parent.ask(poll=pid)
    finally:
        parent.close()
        server.kill()


@pytest.mark.parametrize(("word", "code"), [("--version", 0), ("nonsense", 2)])
def test_a_forked_shardctl_answers_like_an_executed_one(monkeypatch, word, code) -> None:
    with monkeypatch.context() as patch:
        patch.delattr(subprocess, "run")
        forked = shardctl(None, word)
    monkeypatch.setenv("ANY_VARIABLE", "1")
    assert vars(forked) == vars(shardctl(None, word))
    assert forked.returncode == code
