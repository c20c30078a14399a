"""The dashboard's process, which the router starts (router/control/process/dashboard.py): `main.py
DESCRIPTOR...`.

The arguments are listening sockets that it inherits. Each line on the standard input is a JSON
object of the directives that concern it; the first comes at once. It ends with the router.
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
from typing import Any, Final

import uvicorn
import uvloop

from actors.system.diagnosis import apply_diagnosis
from actors.system.process import die_with_parent, set_name, set_title
from dashboard.app import Pages, make_app
from dashboard.connection import Credentials, Polls, Target
from dashboard.sampler import Sampler
from dashboard.visitors import Visitors
from router.common import log
from router.common.listeners import describe
from router.common.pinned_code import pin
from sessions.net.tls_context import TlsError, server_context

SWEEP_SECONDS: Final = 30.0
NICENESS: Final = 5
"""The server's own processes go first."""

logger = logging.getLogger("shardis")


class Server(uvicorn.Server):
    """It is ended by the router, which gets the signals."""

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class Settings:
    """The directives, as the router has told them last."""

    def __init__(self, values: dict[str, Any]) -> None:
        self.values = values
        self._polls = Polls()

    @property
    def target(self) -> Target:
        """Raises OSError when a certificate can't be read."""
        return replace(Target.of(self.values), polls=self._polls)

    @property
    def credentials(self) -> Credentials:
        """The dashboard's own, for the figures."""
        user, password = self.values["dashboard-user"], self.values["dashboard-password"]
        return Credentials(user, password or self.values["requirepass"])


async def serve(sockets: list[socket.socket], settings: Settings) -> None:
    """Serve until the router is gone."""
    visitors = Visitors(lambda: settings.target)
    sampler = Sampler(settings.target, lambda: [settings.credentials, *visitors.credentials()])
    port = sockets[0].getsockname()[1]  # cookies are the same for all ports
    pages = Pages(
        sampler, visitors, f"shardis_{port}", lambda: bool(settings.values["protected-mode"])
    )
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
        # Browsers have no certificates of this server's clients; people have passwords.
        config.ssl = server_context({**settings.values, "tls-auth-clients": "no"})
        scheme = "https"
    server = Server(config)
    loop = asyncio.get_running_loop()

    def told() -> None:
        """The router has something to tell, or has ended."""
        line = read_line()
        if not line:
            os._exit(0)
        settings.values = json.loads(line)
        with contextlib.suppress(OSError):
            sampler.target = settings.target
        apply_diagnosis(settings.values)
        sampler.look_now()

    async def sweep() -> None:
        while True:
            await asyncio.sleep(SWEEP_SECONDS)
            visitors.sweep()

    loop.add_reader(0, told)
    tasks = [asyncio.ensure_future(task) for task in (sampler.run(), sweep())]
    for task in tasks:
        task.add_done_callback(_end_on_failure)
    logger.info("Dashboard available at %s://%s/", scheme, describe(sockets[0]))
    await server.serve(sockets)


def read_line() -> bytes:
    """The next line of the router, and no byte more: the loop has to see that others are there."""
    with open(0, "rb", buffering=0, closefd=False) as told:
        return told.readline()


def _end_on_failure(task: asyncio.Future[None]) -> None:
    """Without figures it is of no use: the router starts it again."""
    if not task.cancelled() and task.exception() is not None:
        logger.critical("Dashboard exiting after an unexpected error", exc_info=task.exception())
        os._exit(1)


def main(arguments: list[str]) -> int:
    """Run until the router ends; the exit code."""
    parent = os.getppid()
    try:
        die_with_parent(signal.SIGKILL, parent)
    except ProcessLookupError:
        return 1
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # the router decides; Ctrl-C reaches the group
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
