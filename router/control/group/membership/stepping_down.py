"""Makes a primary under Sentinel step down after a shard crash, so that a replica takes over.

The crash forces the primary to change its replication ID, so all its replicas would need a full
sync. With min-replicas-to-write, it could take no writes until one had finished.

The replicas still share the old ID. If one of them is promoted instead, the others continue with a
partial resync. But the stream ends at a transaction that the crash has left incomplete. Only the
primary can complete that one, so it then keeps its role.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from replication import orders
from router.common.log import logger
from router.config import Config
from router.control.group.membership.standing import StandingQuery
from router.control.group.membership.stepping_aside import could_be_deposed
from router.control.replication.role import UNKNOWN_PRIMARY, Replication
from router.control.supervisor.supervisor import Supervisor

REASON: Final = "shard crash"
FLUSH_SECONDS_MAX: Final = 3.0
SECONDS_MAX: Final = 7.0
"""The time limit for stepping down.

It must be below GAP_SECONDS_MAX in replication/stream/collector.pyx, the time for which the
replication stream continues after a shard crash.
"""


@dataclass(eq=False, repr=False)
class StepDown:
    _config: Config
    _supervisor: Supervisor
    _replication: Replication
    _standing: StandingQuery
    _task: asyncio.Task[None] | None = None

    def begin(self) -> bool:
        """Try to start giving up the primary role. Return True if a step-down is in progress.

        In that case, the caller must not drop the backlog or change the replication ID, because the
        step-down does both (`orders.EndHistory`).
        """
        if self._task is None:
            if self._supervisor.stopping or not could_be_deposed(self._config, self._replication):
                return False
            self._replication.writes.hold(REASON)
            self._task = asyncio.ensure_future(self._run())
        return True

    async def _run(self) -> None:
        replication = self._replication
        try:
            with contextlib.suppress(ControlClosed, ControlFailure, TimeoutError):
                async with asyncio.timeout(SECONDS_MAX):
                    is_safe = all(await asyncio.gather(self._flush(), self._standing.can_elect()))
                # The sentinels replace a damaged server in any case.
                if is_safe and replication.primary is None and not replication.damaged:
                    logger.warning("Stepping down: the replicas have all writes, and need no sync")
                    replication.follow(*UNKNOWN_PRIMARY)
        finally:
            self._task = None
            replication.replicator.tell(orders.EndHistory(replication.crashes))
            # Update the replica count, so that min-replicas-to-write applies before writes resume.
            await replication.replicator.refresh()
            if self._task is None:
                replication.writes.release(REASON)

    async def _flush(self) -> bool:
        """Send the replicas the rest of the replication stream, and wait for their ACKs.

        Return whether they now have every write that was acknowledged to a client.
        """
        await self._replication.writes.confirm()
        # Disconnect the clients with a write in flight, so that no more writes are acknowledged.
        self._supervisor.plan.health.abandon_writes()
        await self._replication.writes.confirm()
        status = await self._replication.replicator.order(orders.Flush(FLUSH_SECONDS_MAX))
        return status.is_flushed
