"""Runs the dashboard process: `python -m dashboard.main FD...`.

The router starts it (router/control/process/dashboard.py), and it exits when the router does. The
arguments are the file descriptors of inherited listening sockets. Each line on stdin is a JSON
object with the config directives that the dashboard needs. The first line is sent at startup.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import uvicorn
import uvloop

from actors.system.diagnosis import apply_diagnosis
from actors.system.process import die_with_parent, set_name, set_title
from dashboard.admission import Admission, open_addresses
from dashboard.app import Pages, make_app
from dashboard.connection import Credentials, Polls, Target
from dashboard.sampler import Sampler
from dashboard.sessions import Sessions
from router.common import log
from router.common.listeners import describe
from router.common.pinned_code import pin
from sessions.net.tls_context import TlsError, server_context

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

SWEEP_SECONDS: Final = 30.0
NICENESS: Final = 5
"""The dashboard's nice increment, which gives the server's other processes priority."""

logger = logging.getLogger("shardis")


class Server(uvicorn.Server):
    """A uvicorn server that installs no signal handlers, because the router stops this process."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class Settings:
    """The config directives most recently received from the router."""

    def __init__(self, values: ConfigValues) -> None:
        self._polls = Polls()
        self.update(values)

    def update(self, values: ConfigValues) -> None:
        self.values = values
        self.open_addresses = open_addresses(values)

    @property
    def target(self) -> Target:
        """The address and TLS settings for connecting to the server.

        Raises OSError if a certificate is unreadable.
        """
        return replace(Target.of(self.values), polls=self._polls)

    @property
    def credentials(self) -> Credentials:
        """The credentials that the dashboard uses to collect stats."""
        user, password = self.values["dashboard-user"], self.values["dashboard-password"]
        return Credentials(user, password or self.values["requirepass"])


async def serve(sockets: list[socket.socket], settings: Settings) -> None:
    """Serve the dashboard on `sockets` until the router exits."""
    sessions = Sessions(lambda: settings.target)
    sampler = Sampler(settings.target, lambda: [settings.credentials, *sessions.credentials()])
    # The port goes into the cookie name, because browsers share cookies across a host's ports.
    port = sockets[0].getsockname()[1]
    admission = Admission(
        lambda: settings.target,
        lambda: settings.open_addresses,
        lambda: bool(settings.values["protected-mode"]),
    )
    pages = Pages(sampler, sessions, admission, f"shardis_{port}")
    config = uvicorn.Config(
        make_app(pages),
        log_config=None,
        access_log=False,
        lifespan="off",
        http="h11",
        ws="none",
        server_header=False,
        proxy_headers=False,
    )
    config.load()
    scheme = "http"
    if settings.values["tls-port"]:
        # Browsers have no client certificate for this server. Users sign in with a password.
        config.ssl = server_context({**settings.values, "tls-auth-clients": "no"})
        scheme = "https"
    server = Server(config)
    loop = asyncio.get_running_loop()

    def told() -> None:
        """Apply a config update that the router sent on stdin, or exit if stdin is closed."""
        line = read_line()
        if not line:
            os._exit(0)
        settings.update(json.loads(line))
        with contextlib.suppress(OSError):
            sampler.target = settings.target
        apply_diagnosis(settings.values)
        sampler.sample_now()

    async def sweep() -> None:
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            sessions.sweep()

    loop.add_reader(0, told)
    tasks = [asyncio.ensure_future(task) for task in (sampler.run(), sweep())]
    for task in tasks:
        task.add_done_callback(_end_on_failure)
    logger.info("Dashboard available at %s://%s/", scheme, describe(sockets[0]))
    await server.serve(sockets)


def read_line() -> bytes:
    """Read one line from the router on stdin. Return b"" if the pipe is closed.

    The read is unbuffered, so any further lines stay in the pipe, where the event loop sees them.
    """
    with open(0, "rb", buffering=0, closefd=False) as told:
        return told.readline()


def _end_on_failure(task: asyncio.Future[None]) -> None:
    """Exit if a background task fails. The router then restarts the dashboard."""
    if not task.cancelled() and task.exception() is not None:
        logger.critical("Dashboard exiting after an unexpected error", exc_info=task.exception())
        os._exit(1)


def main(arguments: list[str]) -> int:
    """Run until the router exits, and return the exit code."""
    parent = os.getppid()
    try:
        die_with_parent(signal.SIGKILL, parent)
    except ProcessLookupError:
        return 1
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        # Ctrl-C signals the whole process group. Leave it to the router to stop this process.
        signal.signal(number, signal.SIG_IGN)
    os.nice(NICENESS)
    settings = Settings(json.loads(read_line()))
    values = settings.values
    log.set_up(values["logfile"], parent)
    if values["syslog-enabled"]:
        log.add_syslog(values["syslog-ident"], values["syslog-facility"])
    apply_diagnosis(values)
    sockets = [socket.socket(fileno=int(number)) for number in arguments]
    set_name(b"shardis-d")
    if values["set-proc-title"]:
        set_title(f"shardis-server: dashboard {describe(sockets[0])}".encode())
    pin(("cluster", "protocol", "shardctl"), ("anyio", "click", "h11", "rich", "uvicorn"))
    gc.freeze()
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(serve(sockets, settings))
    except (OSError, TlsError) as error:
        logger.error("Dashboard failed to start: %s", error)
    return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
