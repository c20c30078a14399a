"""Adds and removes I/O workers at run time, for CONFIG SET io-workers.

A worker that is being removed stops accepting connections. It exits when its last client
disconnects, or after LEAVE_SECONDS_MAX.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from actors.system.container import spare_memory
from actors.system.footprint import PROCESS_BYTES, room_to_grow
from router.common.log import logger
from router.config import Config, set_failed
from router.config.auto_memory import lent_bytes
from router.config.change import Change
from router.config.sizing import default_workers
from router.control.supervisor.scheduling import follow_process_count
from router.control.supervisor.supervisor import StartError, Supervisor

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LEAVE_SECONDS_MAX: Final = 60.0
"""A worker that is being removed disconnects its remaining clients after this long."""


def check_worker_count(
    supervisor: Supervisor, changes: ConfigValues, in_exec: bool, *, auto: bool, config: Config
) -> None:
    """Validate the io-workers value in `changes`, and replace 0 with the default count.

    The default depends on the machine, and on whether `shards auto` is on (`auto`). Raises SetError
    if the count would change inside a transaction (`in_exec`), or the new workers would not fit.
    """
    if "io-workers" not in changes:
        return
    changes["io-workers"] = changes["io-workers"] or default_workers(auto=auto)
    if in_exec and changes["io-workers"] != len(supervisor.workers):
        # The change would wait for commands in flight, including this EXEC.
        raise set_failed("io-workers", "can't be changed inside a transaction")
    needed = (changes["io-workers"] - len(supervisor.workers)) * PROCESS_BYTES
    if needed <= 0:
        return
    used = supervisor.plan.page.total("used_memory")
    unused = changes.get("maxmemory", config["maxmemory"]) - used
    spare = spare_memory() + lent_bytes(config, used)
    if needed + (room := room_to_grow(unused, spare, needed)) > spare:
        beside = f", beside {room >> 20} MB for the data to reach maxmemory" * bool(room)
        raise set_failed(
            "io-workers", f"the new workers need {needed >> 20} MB of free memory{beside}"
        )


async def apply_worker_count(config: Config, supervisor: Supervisor, change: Change) -> None:
    if "io-workers" in change.values:
        await resize_workers(supervisor, change.values["io-workers"])
        follow_process_count(config, supervisor)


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
    # Whenever only one worker is running, it orders its commands without any coordination (see
    # router/worker/dispatch/coordinator). So before a new one starts, all processes must know about
    # it, and the existing workers must finish their commands in flight.
    worker = supervisor.announce_worker()
    await supervisor.all_informed()
    await supervisor.ask(present, {"op": "settle"})
    try:
        await supervisor.begin(worker)
    except StartError as error:  # the supervisor keeps retrying
        logger.error("%s", error)
    else:
        logger.info("Started %s (pid %d)", worker.name, worker.pid)
