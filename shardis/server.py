"""Runs a private server from a Python program, for tests or as a local Redis."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import weakref
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import IO, Final
from urllib.parse import quote

from shardis.paths import python_path, resolve_paths

Directive = str | int | float | bool | os.PathLike[str] | Sequence[str] | None
"""A directive's value: True means "yes", a sequence gives several arguments, and None omits it."""

START_SECONDS: Final = 60.0
STOP_SECONDS: Final = 30.0
LOOK_SECONDS: Final = 0.05
"""Interval between checks that a starting server has not exited."""
PORTS_TRIED: Final = 10
LOG_LINES: Final = 20
IN_USE: Final = "Address already in use"


class ServerError(Exception):
    """The server failed to start or is not responding. The message ends with its last log lines."""


class Server:
    """A shardis server that runs as a child of this program. Usable as a context manager.

    Directives of redis.conf are keyword arguments, with underscores for dashes:

        Server(shards=2, maxmemory="100mb", maxmemory_policy="allkeys-lru")

    A directive that is omitted or None keeps its default. By default, the server:

    - listens on a free port on 127.0.0.1;
    - saves nothing (set `save` or `appendonly` to change that);
    - uses a temporary `dir`, which is removed when it stops.

    Relative paths start from the current directory. If `dir` is given, the other paths start from
    there instead, as in Redis.

    The server exits when this program does, even after a crash. Ctrl-C interrupts only the program.
    """

    def __init__(self, **directives: Directive) -> None:
        self._directives = resolve_paths(
            {
                name.lower().replace("_", "-"): _words(value)
                for name, value in directives.items()
                if value is not None
            }
        )
        self._process: subprocess.Popen[bytes] | None = None
        self._end: weakref.finalize[..., Server] | None = None
        self._log = Path()
        first = _words(self._directives.get("bind", "")).partition(" ")[0].lstrip("-")
        self.host: str = "127.0.0.1" if first in ("", "*") else first
        self.port: int = int(_words(self._directives.get("port", 0)))

    def __enter__(self) -> Server:
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()

    def __repr__(self) -> str:
        state = "running" if self.running else "stopped"
        return f"<shardis.Server {self.host}:{self.port}, {state}>"

    @property
    def url(self) -> str:
        """The connection URL, with the password if there is one: redis://127.0.0.1:6379.

        With `port=0`, it is the `unixsocket`: unix:///tmp/shardis.sock.
        """
        host = f"[{self.host}]" if ":" in self.host else self.host
        password = quote(os.fsencode(self._directives.get("requirepass", "")), safe="")
        login = f"default:{password}@" if password else ""
        if path := self._only_socket:
            return f"unix://{login}{quote(os.fsencode(path))}"
        return f"redis://{login}{host}:{self.port}"

    @property
    def _only_socket(self) -> str:
        """The path of the Unix socket if there is no TCP port, otherwise ""."""
        path = "" if self.port else self._directives.get("unixsocket", "")
        return path and os.path.join(self._directives.get("dir", ""), path)

    @property
    def pid(self) -> int:
        """The PID of the server's main process, or 0 if it is stopped."""
        return self._process.pid if self._process is not None and self.running else 0

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self, timeout: float = START_SECONDS) -> Server:
        """Start the server, and wait until it has loaded its data and accepts clients.

        Raises ServerError if it fails to start, or is not ready after `timeout` seconds.
        """
        if self.running:
            return self
        self.stop()
        for _ in range(PORTS_TRIED):
            chosen = "port" not in self._directives
            if chosen:
                self.port = _free_port(self.host)
            try:
                self._start(timeout)
                return self
            except ServerError as error:
                self._clean_up()
                if not chosen or IN_USE not in str(error):
                    raise
            except BaseException:
                self._clean_up()
                raise
        raise ServerError("could not find a free port")

    def stop(self, timeout: float = STOP_SECONDS) -> None:
        """Stop the server with SIGTERM, if it is running, and remove its temporary directory.

        After `timeout` seconds, the server is killed, and may not have saved its data. That raises
        ServerError if the server was created with a `dir`.
        """
        try:
            if self._process is not None:
                self._process.terminate()
                self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            assert self._process is not None
            self._process.kill()
            if "dir" in self._directives:
                raise ServerError(
                    f"the server was killed after {timeout:g} s, and may not have saved its data"
                    f"\n{self.log()}"
                ) from None
        finally:
            self._clean_up()

    def _clean_up(self) -> None:
        if self._end is not None:
            self._end()
        self._process = self._end = None

    def flush(self) -> None:
        """Delete the keys of all databases, and all functions. Raises ServerError."""
        commands = [b"FLUSHALL\r\n", b"FUNCTION FLUSH\r\n"]
        if password := os.fsencode(self._directives.get("requirepass", "")):
            commands.insert(0, b"*2\r\n$4\r\nAUTH\r\n$%d\r\n%b\r\n" % (len(password), password))
        try:
            with self._connect() as connection, connection.makefile("rb") as replies:
                connection.sendall(b"".join(commands))
                answers = [replies.readline() for _ in commands]
        except OSError as error:
            raise ServerError(f"{self!r} is not responding: {error}\n{self.log()}") from None
        if password and answers.pop(0) != b"+OK\r\n":  # the error may quote the password
            raise ServerError(f"{self!r} could not be flushed: it refused AUTH with requirepass")
        if answers != [b"+OK\r\n"] * len(answers):
            raise ServerError(f"{self!r} could not be flushed: {answers}")

    def _connect(self) -> socket.socket:
        if not self._only_socket:
            return socket.create_connection((self.host, self.port), START_SECONDS)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(START_SECONDS)
            connection.connect(self._only_socket)
            return connection.dup()

    def log(self) -> str:
        """Return the last lines of the server's log."""
        with contextlib.suppress(OSError):
            return "\n".join(self._log.read_text(errors="replace").splitlines()[-LOG_LINES:])
        return ""

    def _start(self, timeout: float) -> None:
        directory = tempfile.mkdtemp(prefix="own-shardis-")
        self._log = Path(directory, "log")
        options: dict[str, Directive] = {"bind": self.host, "dir": directory, "save": ""}
        options |= self._directives
        options |= {"port": self.port, "supervised": "systemd", "daemonize": False}
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ready, self._log.open("wb") as log:
            ready.bind("")  # autobind to an abstract address, which needs no file
            ready.settimeout(LOOK_SECONDS)
            name = ready.getsockname()[1:].decode()
            words = [(f"--{key}", _words(value)) for key, value in options.items()]
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", "shardis.child", *itertools.chain(*words)],
                cwd=directory,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # so that Ctrl-C in the terminal does not reach it
                env={**os.environ, "PYTHONPATH": python_path(), "NOTIFY_SOCKET": f"@{name}"},
            )
            assert process.stdin is not None
            self._process = process
            self._end = weakref.finalize(
                self, _finish, process, process.stdin, directory, os.getpid()
            )
            deadline = time.monotonic() + timeout
            while time.monotonic() < deadline:
                with contextlib.suppress(TimeoutError):
                    if b"READY=1" in ready.recv(4096).split(b"\n"):
                        return
                if process.poll() is not None:
                    raise ServerError(
                        f"the server exited with code {process.returncode}\n{self.log()}"
                    )
        raise ServerError(f"the server is not ready after {timeout:g} s\n{self.log()}")


def _finish(process: subprocess.Popen[bytes], stdin: IO[bytes], directory: str, owner: int) -> None:
    """Stop the server and remove its directory, but only if this process has the PID `owner`."""
    if os.getpid() != owner:
        return  # a forked child must not stop its parent's server
    process.terminate()
    try:
        process.wait(STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()  # its children die with it
        process.wait()
    stdin.close()
    shutil.rmtree(directory, ignore_errors=True)


def _words(value: Directive) -> str:
    """Format a value as it would appear in a config file."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, Sequence) and not isinstance(value, str):
        return " ".join(value)
    return os.fspath(value) if isinstance(value, os.PathLike) else str(value)


def _free_port(host: str) -> int:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as probe:
        probe.bind((host, 0))
        port: int = probe.getsockname()[1]
        return port
