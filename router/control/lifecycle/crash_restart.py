"""Restarts every worker and shard after a crash that has lost writes, as if Redis had crashed.

If only the crashed shard returned to its files, clients would see a mix of two moments, such as
half of a transaction. They would not notice either, because their connections would stay open. So:

1. All processes are killed, which closes every connection. The server gets a new run ID.
2. Once they have exited, and any save that was being committed is on disk, the shards load the same
   snapshot, or recover their AOFs together.
3. The workers start. They reply with LOADING until every shard is ready.

The router stays, and with it the listening sockets and the users and settings from run time. It
exits instead if the newest data is an AOF from before a resize, which only a start can load.
"""

from __future__ import annotations

import asyncio
import math
import os
import time
from dataclasses import dataclass
from typing import Final

from actors.system.disk_queue import DATA_DISK
from router.common.log import logger
from router.control.clients.refusals import Refusals
from router.control.durability.aof.rewriting import Rewriter
from router.control.supervisor.child import Role
from router.control.supervisor.plan import new_run_id
from router.control.supervisor.supervisor import SHORT_LOAD_SECONDS, Supervisor

POLL_SECONDS: Final = 0.01
NEEDS_START: Final = (
    "The newest data is in the AOF that was turned off, and slots have moved since. Exiting, so "
    "that the next start loads it."
)


@dataclass(eq=False, repr=False)
class CrashRestart:
    _supervisor: Supervisor
    _rewriter: Rewriter
    _refusals: Refusals

    def begin(self, reason: str) -> None:
        """Kill all processes now, and restart them in the background."""
        supervisor, plan = self._supervisor, self._supervisor.plan
        logger.warning("Closing all connections and reloading all shards from disk: %s", reason)
        supervisor.is_reloading = True
        for gate in supervisor.may_start.values():
            gate.clear()
        plan.run_id = new_run_id()
        plan.snapshots.clear()  # a planned restart's file is newer than the other shards' files
        can_reload = self._rewriter.prepare_reload()
        for child in supervisor.everyone:
            child.retires = child.process is not None
        supervisor.kill_child(*supervisor.everyone)
        supervisor.spawn(self._restart(can_reload))

    async def _restart(self, can_reload: bool) -> None:
        supervisor = self._supervisor
        await asyncio.gather(*map(supervisor.end_child, supervisor.everyone))
        await supervisor.settlement.over()
        await DATA_DISK.drain()
        if not can_reload:
            logger.critical(NEEDS_START)
            os._exit(1)
        supervisor.forget_transactions()
        supervisor.may_start[Role.SHARD].set()
        if not await self._await_shards(SHORT_LOAD_SECONDS):
            self._start_workers()
            await self._await_shards(math.inf)
        supervisor.is_reloading = False
        self._start_workers()
        if not supervisor.stopping:
            self._rewriter.begin_serving()
            logger.warning("All shards have reloaded their data")
            await self._refusals.tell()

    def _start_workers(self) -> None:
        for gate in self._supervisor.may_start.values():
            gate.set()

    async def _await_shards(self, seconds: float) -> bool:
        """Wait until all shards are ready or the server stops. Return False after `seconds`."""
        supervisor, deadline = self._supervisor, time.monotonic() + seconds
        while not (supervisor.stopping or all(one.ready for one in supervisor.joined_shards)):
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(POLL_SECONDS)
        return True
