"""Starts the cluster bus process, and restarts it when it dies."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from actors.ipc.control import ControlLink, OnRequest
from cluster.bus.runtime.messages import ToBus
from cluster.bus.runtime.service import BusBoot, bus_main
from router.common.log import logger
from router.control.supervisor.forking import fork_process
from router.control.supervisor.plan import Plan
from router.control.supervisor.process import ChildProcess
from router.control.supervisor.supervisor import (
    BACKOFF_FIRST_SECONDS,
    BACKOFF_SECONDS_MAX,
    STABLE_SECONDS,
)

EXIT_SECONDS_MAX: Final = 5.0


class BusProcess:
    def __init__(
        self, plan: Plan, boot: Callable[[socket.socket], BusBoot], on_request: OnRequest
    ) -> None:
        self.link: ControlLink[ToBus] | None = None
        self.ready = asyncio.Event()  # set by the owner, cleared when the process exits
        self.restarts = 0
        self.failures = 0  # consecutive exits within STABLE_SECONDS
        self._plan = plan
        self._boot = boot
        self._on_request = on_request
        self._process: ChildProcess | None = None

    @property
    def pid(self) -> int:
        return (self._process and self._process.pid) or 0

    async def supervise(self) -> None:
        """Run the bus process, and restart it whenever it exits, until cancelled.

        Return only if the very first start fails.
        """
        has_started = False
        while True:
            began = time.monotonic()
            try:
                await self._run_once()
            except OSError as error:
                logger.error("Cannot start the cluster bus: %s", error)
            finally:
                has_started |= self.ready.is_set()
                pid, code = self.pid, await self._reap()
            if not has_started:
                return
            logger.warning("The cluster bus exited unexpectedly (pid %d, exit code %s)", pid, code)
            self.restarts += 1
            self.failures = 0 if time.monotonic() - began >= STABLE_SECONDS else self.failures + 1
            await asyncio.sleep(min(BACKOFF_FIRST_SECONDS * self.failures**2, BACKOFF_SECONDS_MAX))

    async def _run_once(self) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            self.link = await ControlLink.connect(ours, self._on_request)
            boot = self._boot(theirs)
            kept = [end.fileno() for end in (theirs, *boot.listeners)]
            self._process = fork_process(self._plan, "bus", 0, partial(bus_main, boot), kept)
        await self.link.wait_closed()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()

    async def _reap(self) -> int | None:
        """Kill the bus process, and wait until it has released the port and the nodes file.

        Return its exit code, or None if no process was running or the code is unknown.
        """
        self.ready.clear()
        self.kill()
        link, process, self.link, self._process = self.link, self._process, None, None
        if link is not None:
            link.close()
        return None if process is None else await process.wait(EXIT_SECONDS_MAX)
