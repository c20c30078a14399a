"""Adds and removes I/O workers at run time, for CONFIG SET io-workers.

A new worker starts only after all processes have been told about it, and the existing workers have
finished their commands in flight. This is because a lone worker orders commands without
coordinating with others (see router/worker/dispatch/coordinator), and must first leave that mode.
It returns to that mode once all other workers have exited.

A worker that is being removed stops accepting connections. It exits when its last client
disconnects, or after LEAVE_SECONDS_MAX.
"""

from __future__ import annotations

from typing import Any, Final

from router.common.log import logger
from router.config import set_failed
from router.config.sizing import default_workers
from router.control.supervisor.supervisor import StartError, Supervisor

LEAVE_SECONDS_MAX: Final = 60.0
"""A worker that is being removed disconnects its remaining clients after this long."""


def check_worker_count(
    supervisor: Supervisor, changes: dict[str, Any], in_exec: bool, *, auto: bool
) -> None:
    """Validate a change of io-workers, and replace 0 in `changes` with this machine's default.

    `auto` says whether the server is in `shards auto` mode, which affects that default. Raises
    SetError if the count would change inside an EXEC (`in_exec`), because the change would wait for
    the EXEC itself.
    """
    if "io-workers" not in changes:
        return
    changes["io-workers"] = changes["io-workers"] or default_workers(auto=auto)
    if in_exec and changes["io-workers"] != len(supervisor.workers):
        raise set_failed("io-workers", "can't be changed inside a transaction")


async def resize_workers(supervisor: Supervisor, count: int) -> None:
    """Add or remove workers until `count` of them accept clients."""
    for worker in supervisor.workers[:count]:
        if worker.leaving:
            await supervisor.keep(worker)
    while len(supervisor.workers) < count:
        await _add_worker(supervisor)
    for worker in reversed(supervisor.workers[count:]):
        if not worker.leaving:
            logger.info("Draining %s; it exits when its last client disconnects", worker.name)
            await supervisor.dismiss(worker, LEAVE_SECONDS_MAX)


async def _add_worker(supervisor: Supervisor) -> None:
    present = list(supervisor.workers)
    worker = supervisor.announce_worker()
    await supervisor.all_informed()
    await supervisor.ask(present, {"op": "settle"})
    try:
        await supervisor.begin(worker)
    except StartError as error:  # the supervisor keeps retrying
        logger.error("%s", error)
    else:
        logger.info("Started %s (pid %d)", worker.name, worker.pid)
