"""Start server processes. Imports are most of the cost of ours, so it is forked where possible.

A plain `python -m router.main` in the run's usual environment comes from fork_server.py. Any other
command or environment is executed, and so is every server of a test marked `fresh_interpreter`.
"""

from __future__ import annotations

import ctypes
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import warnings
from pathlib import Path
from typing import Any

import pytest

from tests.support import processes

ROOT = Path(__file__).resolve().parents[2]
LIBC = ctypes.CDLL(None)
PR_SET_PDEATHSIG = 1
ROUTER = [sys.executable, "-m", "router.main"]
# Nothing reads these at import time, so they may differ between forked servers.
LATE_VARIABLES = ("PYTEST_CURRENT_TEST", "SHARDIS_DISK_TRACE")
REPLY_SECONDS = 60.0
REPLY_BYTES_MAX = 256
POLL_SECONDS = 0.003
ORPHAN_SECONDS = 10.0


def _end_with_parent() -> None:
    """Let the kernel kill a server whose tests were killed: nothing else would end it.

    Holds for the thread that starts it, so servers are started by the main thread only.
    """
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def _environment() -> tuple[dict[str, str], dict[str, str]]:
    """A server's variables: those that imports may read, and the others."""
    early = {**os.environ, "PYTHONPATH": str(ROOT)}
    return early, {name: early.pop(name) for name in LATE_VARIABLES if name in early}


class ForkServer:
    """The test process's end of a fork server."""

    def __init__(self, environment: dict[str, str]) -> None:
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.settimeout(REPLY_SECONDS)
        self._ids = itertools.count()
        self.lock = threading.RLock()
        self.killed: list[int] = []  # routers whose children may still be dying
        with theirs:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tests.support.fork_server", str(theirs.fileno())],
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )

    def ask(self, **request: Any) -> Any:
        """Raises OSError if the fork server has exited or does not reply."""
        with self.lock:
            wanted = next(self._ids)
            self._channel.send(json.dumps({"id": wanted, **request}).encode())
            while packet := self._channel.recv(REPLY_BYTES_MAX):
                answered, result = json.loads(packet)
                if answered == wanted:  # a test that timed out may have left a reply unread
                    return result
        raise ConnectionError(f"the fork server exited with code {self.process.wait()}")

    def wait_for_orphans(self) -> None:
        """A fork is so quick that it could find a killed server's port or directory still held."""
        while self.killed:
            processes.wait_gone(processes.tree(self.killed.pop()), ORPHAN_SECONDS)

    def close(self) -> None:
        self._channel.close()
        self.process.wait()


class Forked:
    """A child of the fork server, with the methods of `subprocess.Popen` that tests use."""

    def __init__(self, parent: ForkServer, pid: int) -> None:
        self._parent = parent
        self.pid = pid
        self.returncode: int | None = None

    def __del__(self) -> None:
        if self.returncode is None:
            warnings.warn(f"server {self.pid} is still running", ResourceWarning, stacklevel=1)

    def poll(self) -> int | None:
        with self._parent.lock:
            if self.returncode is None:
                self.returncode = self._parent.ask(poll=self.pid)
                if self.returncode is not None and self.returncode < 0:
                    self._parent.killed.append(self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        started = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - started > timeout:
                raise subprocess.TimeoutExpired(ROUTER, timeout)
            time.sleep(POLL_SECONDS)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:  # only a poll reaps it, so the pid is still its own
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


Process = subprocess.Popen[bytes] | Forked


class Launcher:
    """A pytest plugin. Outside pytest, it executes every command."""

    def __init__(self) -> None:
        self._usual: dict[str, str] | None = None  # the environment before any test changes it
        self._may_fork = False
        self._fork_server: ForkServer | None = None

    def start(self, command: list[str], directory: Path, log_path: Path) -> Process:
        """Run a command in a new session, and append its output to the log."""
        early, late = _environment()
        if self._may_fork and command[:3] == ROUTER and early == self._usual:
            parent = self._fork_server = self._fork_server or ForkServer(early)
            parent.wait_for_orphans()
            pid = parent.ask(
                command=list(map(os.fsdecode, command)),
                directory=str(directory),
                log=str(log_path),
                environment=late,
            )
            return Forked(parent, pid)
        with log_path.open("ab") as log:
            return subprocess.Popen(
                command,
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env=early | late,
                preexec_fn=_end_with_parent,
            )

    def pytest_collection_finish(self) -> None:
        self._usual = _environment()[0]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        self._may_fork = not item.get_closest_marker("fresh_interpreter")

    def pytest_unconfigure(self) -> None:
        if self._fork_server is not None:
            self._fork_server.close()


LAUNCHER = Launcher()
