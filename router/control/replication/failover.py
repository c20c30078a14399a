"""Implements FAILOVER, in which a primary swaps roles with a replica without losing a write.

1. Pause writes, and let the commands in flight finish.
2. Wait until the target replica has acknowledged the whole replication stream.
3. Become a replica of the target, and promote it with PSYNC FAILOVER.
"""

from __future__ import annotations

import asyncio
from typing import Final, Literal

from replication.status import ReplicaStatus, Status
from router.common.log import logger
from router.control.replication.role import Address, Replication

REASON: Final = "failover"
POLL_SECONDS: Final = 0.01

State = Literal["no-failover", "waiting-for-sync", "failover-in-progress"]


def replicas_at(status: Status, address: Address | None) -> list[ReplicaStatus]:
    """Return the replicas that announce `address`, or all replicas if it is None."""
    return [
        replica
        for replica in status.replicas
        if address is None or (replica.ip.lower(), replica.port) == (address[0].lower(), address[1])
    ]


class Failover:
    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._task: asyncio.Task[None] | None = None
        self._target: Address | None = None
        self.state: State = "no-failover"

    @property
    def is_running(self) -> bool:
        return self.state != "no-failover"

    @property
    def _target_name(self) -> str:
        return "any replica" if self._target is None else "{}:{}".format(*self._target)

    @property
    def _crashes(self) -> int:
        """The number of times that a shard or the replication process has crashed.

        If this count changes after the server has become a replica, FAILOVER stops waiting for its
        target, because PSYNC FAILOVER is then no longer sent.
        """
        replicator = self._replication.replicator.child
        return self._replication.crashes + (0 if replicator is None else replicator.restarts)

    def begin(self, target: Address | None, timeout_ms: int, *, force: bool) -> None:
        self._target, self.state = target, "waiting-for-sync"
        logger.info("FAILOVER requested to %s.", self._target_name)
        self._replication.writes.hold(REASON)
        self._task = asyncio.ensure_future(self._run(timeout_ms, force))

    def abort(self, reason: str) -> None:
        logger.info("FAILOVER to %s aborted: %s", self._target_name, reason)
        if self._task is not None:
            self._task.cancel()
        self._replication.promote()
        self._end()

    def _end(self) -> None:
        self.state, self._task = "no-failover", None
        self._replication.writes.release(REASON)

    async def _run(self, timeout_ms: int, force: bool) -> None:
        replication = self._replication
        try:
            async with asyncio.timeout(timeout_ms / 1000 or None):
                target = await self._synced_replica()
            if target is None:
                self.abort("The replication history has ended, so the replicas need a full sync")
                return
            self._target = target
            logger.info("Failover target %s is synced, failing over.", self._target_name)
        except TimeoutError:
            if not force:
                self.abort("Replica never caught up before timeout")
                return
            logger.info("FAILOVER to %s time out exceeded, failing over.", self._target_name)
        assert self._target is not None
        self.state = "failover-in-progress"
        crashes = self._crashes
        replication.follow(*self._target, failover=True)
        await replication.settled()
        while True:
            link = (await replication.status(drain=False)).link
            if link.failover == "rejected":
                self.abort("Failover target rejected psync request")
                return
            if link.failover == "accepted" or link.state == "connected":
                self._end()
                return
            if crashes != self._crashes:  # aborting could leave two primaries
                logger.warning(
                    "FAILOVER to %s interrupted by a crash. Staying a replica; if the target is "
                    "one too, promote it with REPLICAOF NO ONE",
                    self._target_name,
                )
                self._end()
                return
            await asyncio.sleep(POLL_SECONDS)

    async def _synced_replica(self) -> Address | None:
        """Wait for a replica to catch up, and return its address.

        Return None if the replicas would need a full sync, which cannot run during a failover.
        """
        status = await self._replication.writes.final_status()
        while self._replication.position_of(status) or _awaits_snapshot(status):
            for replica in replicas_at(status, self._target):
                if replica.has_reached(status.offset):
                    return replica.ip, replica.port
            await asyncio.sleep(POLL_SECONDS)
            status = await self._replication.status()
        return None


def _awaits_snapshot(status: Status) -> bool:
    return any(replica.state == "wait_bgsave" for replica in status.replicas)
