"""I/O workers that come and go while the server runs: CONFIG SET io-workers.

    one more    all are told of it -> what has begun ends -> it starts, and accepts clients
    one less    it accepts nobody any more, and ends with its last client (LEAVE_SECONDS_MAX)

A worker that is the only one orders all commands by itself (router/worker/dispatch/coordinator). So
before there is a second one, it has to know, and all that it had ordered so has to have ended. It
is alone again when the last of the others has ended.
"""

from __future__ import annotations

from typing import Any, Final

from router.common.log import logger
from router.config import set_failed
from router.config.sizing import default_workers
from router.control.supervisor.supervisor import StartError, Supervisor

LEAVE_SECONDS_MAX: Final = 60.0
"""Whoever is still connected to a worker that goes is disconnected after so long."""


class Workers:
    """The number of workers of one server."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor

    def check(self, changes: dict[str, Any], in_exec: bool) -> None:
        """Whether CONFIG SET may change their number now. Raises SetError.

        0 means the default for this machine. An EXEC would wait for itself.
        """
        if "io-workers" not in changes:
            return
        changes["io-workers"] = changes["io-workers"] or default_workers()
        if in_exec and changes["io-workers"] != len(self._supervisor.workers):
            raise set_failed("io-workers", "can't be changed inside a transaction")

    async def resize(self, count: int) -> None:
        """Return when there are so many that accept clients."""
        supervisor = self._supervisor
        for worker in supervisor.workers[:count]:
            if worker.leaving:
                await supervisor.keep(worker)
        while len(supervisor.workers) < count:
            await self._add()
        for worker in reversed(supervisor.workers[count:]):
            if not worker.leaving:
                logger.info("Draining %s; it exits when its last client disconnects", worker.name)
                await supervisor.dismiss(worker, LEAVE_SECONDS_MAX)

    async def _add(self) -> None:
        supervisor = self._supervisor
        present = list(supervisor.workers)
        worker = supervisor.announce_worker()
        await supervisor.all_informed()
        await supervisor.ask(present, {"op": "settle"})
        try:
            await supervisor.begin(worker)
        except StartError as error:  # it is tried again and again
            logger.error("%s", error)
        else:
            logger.info("Started %s (pid %d)", worker.name, worker.pid)
