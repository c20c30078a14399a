"""Runs the web dashboard (dashboard/main.py) as a child process, and restarts it if it exits.

The dashboard connects to the server like any other client. It inherits its listening sockets, and
reads its settings as JSON lines on stdin. This module binds those sockets, so that a port conflict
is reported immediately.

A dashboard failure is logged, and never stops the server.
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
from pathlib import Path
from typing import TYPE_CHECKING, Final

from router.common import log
from router.common.listeners import PORTS, ListenError, Listeners, Staged
from router.common.log import logger
from router.config import Config, set_failed
from sessions.net import tls_context

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

ANEW: Final[frozenset[DirectiveName]] = frozenset(
    {"dashboard-port", "dashboard-bind", "tls-port", *tls_context.DIRECTIVES}
)
"""The directives that affect the dashboard's sockets or TLS. Changing one restarts it."""
TOLD: Final[set[DirectiveName]] = {
    *ANEW,
    "bind",
    "port",
    "unixsocket",
    "tls-client-cert-file",
    "tls-client-key-file",
    "tls-client-key-file-pass",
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
"""The directives that are sent to the dashboard."""
STABLE_SECONDS: Final = 30.0
"""A dashboard that exits within this time of starting is restarted with exponential backoff."""
BACKOFF_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.01
END_SECONDS_MAX: Final = 1.0
"""How long to wait for a killed process to exit, which normally takes milliseconds."""
ROOT: Final = Path(__file__).resolve().parents[3]
"""The import root of the server's packages, independent of the working directory."""


class Dashboard:
    """Starts, stops and reconfigures the dashboard process to match the configuration."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._listeners = Listeners()
        self._process: subprocess.Popen[bytes] | None = None
        self._sentinel = -1  # a descriptor that becomes readable when the process exits
        self._told = b""
        self._started_at = 0.0
        self._not_before = 0.0
        self._failures = 0
        self._changed = asyncio.Event()
        self._checksum = _installed_checksum()

    @property
    def pid(self) -> int | None:
        return None if self._process is None else self._process.pid

    def open(self) -> None:
        """Bind dashboard-port, if it is set. On failure, log it and run without a dashboard."""
        with contextlib.suppress(ListenError):
            self._commit(self._stage(self._config.values))

    def probe(self, changes: ConfigValues) -> None:
        """Raise SetError if `apply` would now."""
        if staged := self._stage_for(changes):
            staged.abandon()

    def apply(self, changes: ConfigValues) -> None:
        """Apply a CONFIG SET to the dashboard, restarting it if its address or TLS settings change.

        If the new address cannot be bound, raise SetError and leave the dashboard running.
        """
        if staged := self._stage_for(changes):
            self._commit(staged)
            self._end()
        self._changed.set()  # `run` wakes up only after the caller has committed the new values

    def _stage_for(self, changes: ConfigValues) -> Staged | None:
        """Bind the sockets for a CONFIG SET, if it restarts the dashboard. Raises SetError."""
        before = self._config.values
        renewed = before["tls-port"] and not tls_context.DIRECTIVES.isdisjoint(changes)
        missing = "dashboard-port" in changes and not self._listeners.sockets  # it may be free now
        different = any(changes.get(name, before[name]) != before[name] for name in ANEW)
        if not (different or missing or renewed):
            return None
        try:
            return self._stage({**before, **changes})
        except ListenError:
            named = "dashboard-port" if "dashboard-port" in changes else "dashboard-bind"
            raise set_failed(named, "Unable to listen on this port. Check server logs.") from None

    async def run(self) -> None:
        """Keep the dashboard running for the lifetime of the server."""
        try:
            while True:
                self._changed.clear()
                left = self._not_before - time.monotonic()
                if self._process is None and self._listeners.sockets and left <= 0:
                    self._start()
                self._tell()
                with contextlib.suppress(TimeoutError):
                    waits = self._process is None and self._listeners.sockets
                    async with asyncio.timeout(max(left, 0.0) if waits else None):
                        await self._changed.wait()
        finally:
            self._end()
            for listener in self._listeners.sockets:
                listener.close()

    def _stage(self, values: ConfigValues) -> Staged:
        """Bind the configured sockets. On failure, keep the old ones and raise ListenError."""
        port = values["dashboard-port"]
        settings: ConfigValues = {**values, "bind": values["dashboard-bind"]}
        for name in PORTS.values():
            settings[name] = port if name == "port" else 0
        self._listeners.backlog = values["tcp-backlog"]
        try:
            return self._listeners.stage(settings)
        except ListenError:
            logger.error("The dashboard cannot listen on port %d", port)
            raise

    def _commit(self, staged: Staged) -> None:
        for listener in self._listeners.commit(staged, self._config.values):
            listener.close()

    def _start(self) -> None:
        descriptors = [listener.fileno() for listener in self._listeners.sockets]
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
                # -P: never import code from the data directory.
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
        asyncio.get_running_loop().add_reader(self._sentinel, self._ended, self._process)

    def _tell(self) -> None:
        """Send the dashboard process the settings that it uses, if they have changed.

        These are the directives listed in the constant TOLD, and the log file's path.
        """
        if self._process is None or self._process.stdin is None:
            return
        values = self._config.subset(sorted(TOLD))
        line = json.dumps({**values, "logfile": log.file_path()}).encode() + b"\n"
        if line == self._told:
            return
        self._told = line
        try:
            written = self._process.stdin.write(line)
        except OSError:  # it has exited, which `_ended` handles
            return
        if written != len(line):  # the pipe is full, and the router must not block
            self._process.kill()

    def _ended(self, process: subprocess.Popen[bytes]) -> None:
        """Log that the dashboard process has exited unexpectedly, and schedule its restart."""
        if process is not self._process:
            return
        if (code := process.poll()) is None:  # the pipe closes before the exit status is ready
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._sentinel)
            loop.call_later(POLL_SECONDS, self._ended, process)
            return
        self._end()
        how = f"killed by signal {-code}" if code < 0 else f"exit code {code}"
        logger.warning("The dashboard exited (pid %d, %s)", process.pid, how)
        self._postpone()
        self._changed.set()

    def _postpone(self) -> None:
        """Schedule the dashboard's next start, with exponential backoff after a short run.

        There is no delay if the last start was at least STABLE_SECONDS ago.
        """
        now = time.monotonic()
        self._failures = 0 if now - self._started_at >= STABLE_SECONDS else self._failures + 1
        delay = min(2.0 ** (self._failures - 1), BACKOFF_SECONDS_MAX) if self._failures else 0.0
        self._not_before = now + delay

    def _end(self) -> None:
        """Kill the dashboard process if it is running. It has no state to save."""
        if self._sentinel >= 0:
            asyncio.get_running_loop().remove_reader(self._sentinel)
            os.close(self._sentinel)
            self._sentinel = -1
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):  # it is stuck in the kernel
                process.wait(END_SECONDS_MAX)
            if process.stdin is not None:
                with contextlib.suppress(OSError):
                    process.stdin.close()


def _installed_checksum() -> int:
    """Return a checksum of the code that a new dashboard process would run."""
    checksum = 0
    with contextlib.suppress(OSError):
        for path in (ROOT / "protocol" / "version.py", *sorted(ROOT.glob("dashboard/*.py"))):
            checksum = zlib.crc32(path.read_bytes(), checksum)
    return checksum
