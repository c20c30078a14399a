"""Starts server processes for tests.

To save import time, `python -m router.main` is normally not executed. Instead, the server is forked
from a process that has already imported its code (fork_server.py). An ordinary subprocess is used
in these cases:

- The command is a different one. A prefix of `env NAME=VALUE ...` does not count as a difference.
- The test is marked `fresh_interpreter` or `slow`.
- The test changes an environment variable that is not in LATE_VARIABLES or VARIANT_VARIABLES.

shardctl is forked likewise, but only in the suites that .ci/run runs. The longer suites
execute it, which covers its lazy imports.
"""

from __future__ import annotations

import ctypes
import itertools
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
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
LATE_VARIABLES = ("PYTEST_CURRENT_TEST", "SHARDIS_DISK_TRACE", "FAULTY_DISK")
# Each combination of these gets its own fork server.
VARIANT_VARIABLES = ("LD_PRELOAD", "SHARDIS_KNOBS")
IDLE_FORK_SERVERS_MAX = 3
FORK_SERVER = Path(__file__).with_name("fork_server.py")
REPLY_SECONDS = 120.0  # the first reply waits for the imports, perhaps under the sanitizers
REPLY_BYTES_MAX = 256
POLL_SECONDS = 0.003
POLL_SECONDS_MAX = 0.05
ORPHAN_SECONDS = 10.0


def _end_with_parent() -> None:
    """Make the kernel kill this server if the test process dies, since nothing else would.

    The signal is tied to the starting thread, so only the main thread may start servers.
    """
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


def _split_prefix(command: list[str]) -> tuple[dict[str, str], list[str]]:
    """Split `env NAME=value ...` off a command. Return the full environment, and the rest."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    words = list(map(os.fsdecode, command))
    while words and (words[0] == "env" or "=" in words[0]):
        name, is_assignment, value = words.pop(0).partition("=")
        if is_assignment:
            environment[name] = value
    return environment, words


def _fixed_variables(environment: dict[str, str]) -> dict[str, str]:
    varying = LATE_VARIABLES + VARIANT_VARIABLES
    return {name: value for name, value in environment.items() if name not in varying}


class ForkServer:
    """Starts a fork server (fork_server.py) and sends requests to it."""

    def __init__(self, environment: dict[str, str], *options: str) -> None:
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._channel.settimeout(REPLY_SECONDS)
        self._ids = itertools.count()
        self.lock = threading.RLock()
        self.running: set[int] = set()  # routers that have not been reaped
        self.killed: list[int] = []  # routers whose children may still be dying
        with theirs:
            self.process = subprocess.Popen(
                # With -P, PYTHONPATH alone selects the tree, which may be the sanitized copy.
                [sys.executable, "-P", FORK_SERVER, str(theirs.fileno()), *options],
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )

    def ask(self, **request: Any) -> Any:
        """Send a request and return its result.

        Raises OSError if the fork server has exited or does not reply.
        """
        with self.lock:
            wanted = next(self._ids)
            self._channel.send(json.dumps({"id": wanted, **request}).encode())
            while packet := self._channel.recv(REPLY_BYTES_MAX):
                answered, result = json.loads(packet)
                if answered == wanted:  # a test that timed out may have left a reply unread
                    return result
        raise ConnectionError(f"the fork server exited with code {self.process.wait()}")

    def wait_for_orphans(self) -> None:
        """Wait until the children of killed routers have exited.

        Otherwise they could still hold the port or directory that the next server needs, because
        forking a server takes very little time.
        """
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
        parent.running.add(pid)

    def __del__(self) -> None:
        if self.returncode is None:
            warnings.warn(f"server {self.pid} is still running", ResourceWarning, stacklevel=1)

    def poll(self) -> int | None:
        with self._parent.lock:
            if self.returncode is None:
                self.returncode = self._parent.ask(poll=self.pid)
                if self.returncode is not None:
                    self._parent.running.discard(self.pid)
                    if self.returncode < 0:
                        self._parent.killed.append(self.pid)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        started = time.monotonic()
        while (code := self.poll()) is None:
            if timeout is not None and time.monotonic() - started > timeout:
                raise subprocess.TimeoutExpired(ROUTER, timeout)
            time.sleep(min(POLL_SECONDS + (time.monotonic() - started) / 20, POLL_SECONDS_MAX))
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
    """A pytest plugin that starts servers, by forking a preloaded process where possible.

    When used outside pytest, it always starts them as ordinary subprocesses.
    """

    def __init__(self) -> None:
        self._usual: dict[str, str] | None = None  # the environment before any test changes it
        self._may_fork = self._may_fork_shardctl = False
        self._shardctl: ForkServer | None = None
        self._shardctl_lock = threading.Lock()
        self._fork_servers: dict[tuple[str | None, ...], ForkServer] = {}  # in LRU order

    def start(self, command: list[str], directory: Path, log_path: Path) -> Process:
        """Run a command in a new session, and append its output to the log."""
        environment, words = _split_prefix(command)
        if self._may_fork and words[:3] == ROUTER and _fixed_variables(environment) == self._usual:
            late = {name: environment.pop(name) for name in LATE_VARIABLES if name in environment}
            for other in self._fork_servers.values():
                other.wait_for_orphans()
            parent = self._fork_server(environment)
            pid = parent.ask(
                command=words, directory=str(directory), log=str(log_path), environment=late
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
                env={**os.environ, "PYTHONPATH": str(ROOT)},
                preexec_fn=_end_with_parent,
            )

    def run_shardctl(self, command: list[str], timeout: float) -> subprocess.CompletedProcess[str]:
        """Run `python -m shardctl ...` to its end, and capture its output."""
        environment, _ = _split_prefix([])
        environment.pop("PYTEST_CURRENT_TEST", None)
        if not self._may_fork_shardctl or environment != self._usual:
            return subprocess.run(
                command, cwd=ROOT, capture_output=True, text=True, timeout=timeout, check=False
            )
        with self._shardctl_lock:
            parent = self._shardctl = self._shardctl or ForkServer(environment, "shardctl")
        with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as errors:
            files = {"directory": str(ROOT), "log": out.name, "errors": errors.name}
            child = Forked(parent, parent.ask(command=command, environment={}, **files))
            try:
                code = child.wait(timeout)
            except subprocess.TimeoutExpired:
                raise subprocess.TimeoutExpired(command, timeout) from None
            finally:
                child.kill()
                child.wait()
            return subprocess.CompletedProcess(command, code, out.read(), errors.read())

    def _fork_server(self, environment: dict[str, str]) -> ForkServer:
        variant = tuple(map(environment.get, VARIANT_VARIABLES))
        parent = self._fork_servers.pop(variant, None) or ForkServer(environment)
        idle = [key for key, other in self._fork_servers.items() if not other.running]
        for key in idle[:-IDLE_FORK_SERVERS_MAX]:
            self._fork_servers.pop(key).close()
        self._fork_servers[variant] = parent
        return parent

    def pytest_collection_finish(self) -> None:
        wrapper = shlex.split(os.environ.get("SHARDIS_TEST_WRAPPER", ""))
        self._usual = _fixed_variables(_split_prefix(wrapper)[0])

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        markers = {marker.name for marker in item.iter_markers()}
        self._may_fork = markers.isdisjoint(("fresh_interpreter", "slow"))
        is_frequent = "safety" in markers or markers.isdisjoint(("extended", "distributed"))
        self._may_fork_shardctl = self._may_fork and is_frequent

    def pytest_unconfigure(self) -> None:
        for parent in filter(None, [*self._fork_servers.values(), self._shardctl]):
            parent.close()


LAUNCHER = Launcher()
