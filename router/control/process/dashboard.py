"""The process of the dashboard, which shows the server in a browser (dashboard/main.py).

It is a program of its own that sees the server as any client does, by its public ports. The router
binds its port, so that a port in use is said at once, hands it the sockets, and starts it again
when it ends. What it has to know of the configuration are lines of JSON on its standard input.

Nothing of it can stop the server: when it can't be started, the log says why, and all else goes on.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from actors.ipc.listening import Listener
from router.common import log
from router.common.listeners import ListenError, open_group
from router.common.log import logger
from router.config import Config, set_failed
from sessions.net import tls_context

ANEW: Final = frozenset({"dashboard-port", "dashboard-bind", "tls-port"}) | tls_context.DIRECTIVES
"""With other values of these it needs other sockets, or speaks otherwise: it begins anew."""
TOLD: Final = ANEW | {
    "bind",
    "port",
    "unixsocket",
    "protected-mode",
    "requirepass",
    "dashboard-user",
    "dashboard-password",
    "syslog-enabled",
    "syslog-ident",
    "syslog-facility",
    "loglevel",
    "hide-user-data-from-log",
    "set-proc-title",
}
"""The directives that it is told."""
STABLE_SECONDS: Final = 30.0
"""It is started at once when it has lived for so long, else ever later."""
BACKOFF_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.01
END_SECONDS_MAX: Final = 1.0
"""Until a killed process is gone, which takes milliseconds."""
ROOT: Final = Path(__file__).resolve().parents[3]
"""Where its packages are found, whatever directory the server has gone to."""


class Dashboard:
    """Keeps the process as the configuration wants it."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._listeners: list[Listener] = []
        self._process: subprocess.Popen[bytes] | None = None
        self._sentinel = -1  # a descriptor that becomes readable when it ends
        self._told = b""
        self._started_at = 0.0
        self._not_before = 0.0
        self._failures = 0
        self._changed = asyncio.Event()
        self._checksum = _installed_checksum()

    def open(self) -> None:
        """Bind the configured port; if that fails, there is no dashboard."""
        with contextlib.suppress(ListenError):
            self._listeners = _bound(self._config.values)

    def apply(self, changes: Mapping[str, Any]) -> None:
        """Follow CONFIG SET. Raises SetError when the port can't be had, and goes on as before."""
        before = self._config.values
        renewed = before["tls-port"] and not tls_context.DIRECTIVES.isdisjoint(changes)
        missing = "dashboard-port" in changes and not self._listeners  # but it may be free by now
        different = any(changes.get(name, before[name]) != before[name] for name in ANEW)
        if different or missing or renewed:
            self._end()
            self._close()
            try:
                self._listeners = _bound({**before, **changes})
            except ListenError:
                self.open()
                self._changed.set()
                named = "dashboard-port" if "dashboard-port" in changes else "dashboard-bind"
                raise set_failed(
                    named, "Unable to listen on this port. Check server logs."
                ) from None
        self._changed.set()  # `run` goes on when the new values are in force

    async def run(self) -> None:
        """Start it, and start it again when it ends; runs as long as the server."""
        try:
            while True:
                self._changed.clear()
                left = self._not_before - time.monotonic()
                if self._process is None and self._listeners and left <= 0:
                    self._start()
                self._tell()
                with contextlib.suppress(TimeoutError):
                    waits = self._process is None and self._listeners
                    async with asyncio.timeout(max(left, 0.0) if waits else None):
                        await self._changed.wait()
        finally:
            self._end()
            self._close()

    def _start(self) -> None:
        descriptors = [listener.fileno() for listener in self._listeners]
        paths = [str(ROOT), *filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))]
        self._started_at = time.monotonic()
        if _installed_checksum() != self._checksum:
            logger.error(
                "Cannot start the dashboard: its files have changed since the server started. "
                "Run 'shardctl upgrade', restart the server, or reinstall the running version"
            )
            self._postpone()
            return
        self._sentinel, theirs = os.pipe()
        try:
            self._process = subprocess.Popen(
                # -P: the server's directory holds data, not programs.
                [sys.executable, "-P", "-m", "dashboard.main", *map(str, descriptors)],
                stdin=subprocess.PIPE,
                bufsize=0,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(paths)},
                pass_fds=[*descriptors, theirs],
            )
            assert self._process.stdin is not None
            os.set_blocking(self._process.stdin.fileno(), False)
        except OSError as error:
            logger.error("Failed to start the dashboard: %s", error)
            self._end()
            self._postpone()
            return
        finally:
            os.close(theirs)
        self._told = b""
        asyncio.get_running_loop().add_reader(self._sentinel, self._ended)

    def _tell(self) -> None:
        """Tell it the directives, if they are not those that it knows."""
        if self._process is None or self._process.stdin is None:
            return
        values = {name: self._config[name] for name in sorted(TOLD)}
        line = json.dumps({**values, "logfile": log.file_path()}).encode() + b"\n"
        if line == self._told:
            return
        self._told = line
        try:
            written = self._process.stdin.write(line)
        except OSError:  # it has ended, which is noticed as well
            return
        if written != len(line):  # it has not read for long: the router waits for nobody
            self._process.kill()

    def _ended(self) -> None:
        """It has ended by itself."""
        assert self._process is not None
        pid, code = self._process.pid, self._process.poll()
        if code is None:  # the sentinel closes before the exit status is there
            self._await_status(self._process)
            return
        self._end()
        how = f"killed by signal {-code}" if code < 0 else f"exit code {code}"
        logger.warning("The dashboard exited (pid %d, %s)", pid, how)
        self._postpone()
        self._changed.set()

    def _await_status(self, process: subprocess.Popen[bytes]) -> None:
        def check() -> None:
            if self._process is process:
                self._ended()

        loop = asyncio.get_running_loop()
        loop.remove_reader(self._sentinel)
        loop.call_later(POLL_SECONDS, check)

    def _postpone(self) -> None:
        """Let the next start wait if the last ones have failed soon."""
        now = time.monotonic()
        self._failures = 0 if now - self._started_at >= STABLE_SECONDS else self._failures + 1
        delay = min(2.0 ** (self._failures - 1), BACKOFF_SECONDS_MAX) if self._failures else 0.0
        self._not_before = now + delay

    def _end(self) -> None:
        """End the process if there is one; it keeps nothing that would have to be saved."""
        if self._sentinel >= 0:
            asyncio.get_running_loop().remove_reader(self._sentinel)
            os.close(self._sentinel)
            self._sentinel = -1
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):  # it hangs in the kernel
                process.wait(END_SECONDS_MAX)
            if process.stdin is not None:
                with contextlib.suppress(OSError):
                    process.stdin.close()

    def _close(self) -> None:
        for listener in self._listeners:
            listener.close()
        self._listeners = []


def _installed_checksum() -> int:
    """Identifies the version that a new dashboard process would run."""
    checksum = 0
    with contextlib.suppress(OSError):
        for path in (ROOT / "protocol" / "version.py", *sorted(ROOT.glob("dashboard/*.py"))):
            checksum = zlib.crc32(path.read_bytes(), checksum)
    return checksum


def _bound(values: Mapping[str, Any]) -> list[Listener]:
    """The sockets that these settings want. Raises ListenError, and the log says why."""
    if not values["dashboard-port"]:
        return []
    try:
        return open_group("tcp", values["dashboard-bind"].split(), values["dashboard-port"], values)
    except ListenError:
        port = values["dashboard-port"]
        logger.error("The dashboard cannot listen on port %d; continuing without it", port)
        raise
