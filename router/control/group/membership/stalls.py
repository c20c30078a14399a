"""Pauses all writes on a primary with replicas while one of its processes is stalled.

Sentinels check the whole server over one connection, so a single stalled shard can trigger a
failover. Writes that the other shards acknowledged during that failover would be lost.

A failover may continue after the stall ends. A server in a sentinel group therefore stays paused
until the sentinels confirm that it is still the primary.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from protocol.settings.replica_mode import expects_failovers
from router.common.log import logger
from router.config import Config
from router.control.clients import busy_scripts
from router.control.clients.client_pause import ClientPause
from router.control.group.membership.standing import Standing
from router.control.replication.role import Replication
from router.control.supervisor.supervisor import Supervisor

TICK_SECONDS: Final = 0.1
STALL_SECONDS: Final = 1.0
"""A delay counts as a stall after this long, well below any usable down-after-milliseconds."""
DOUBT_SECONDS_MAX: Final = 3.0
"""How long after a stall to wait for a sentinel that still has not heard from this server."""
NOTICE_SECONDS: Final = 0.5
"""How long before a failover can begin the writes in flight are abandoned.

News of the failover can come too late: if the stall ends first, they are acknowledged.
"""
BUSY_SCRIPT: Final = "a script is busy"


@dataclass(eq=False, repr=False)
class StallFence:
    """Pauses a primary's writes while one of its processes is stalled.

    A stall can trigger a failover, and writes accepted in the meantime would then be lost.
    """

    _config: Config
    _supervisor: Supervisor
    _replication: Replication
    _pause: ClientPause
    _awaits_shard: Callable[[], bool]  # whether commands are waiting for a shard to restart
    # Asks the sentinels whether this server is still the primary. None without sentinels.
    _ask: Callable[[], Awaitable[Standing]] | None

    def __post_init__(self) -> None:
        self._ran_at = self._flowed_at = self._stalled_at = time.monotonic()
        self._down_at = math.inf  # when a sentinel will consider this server down, if still stalled
        self._gave_up = False  # on the writes in flight, because that time was near
        self._replicas = 0  # the number of connected replicas at the last check
        self._brief_until = 0.0  # until then, the stall is too short to have caused a failover
        self._cause = ""  # of the latest pause
        self._is_checking = False  # `run` is calling `check`, which will end any pause
        self._confirming: asyncio.Task[None] | None = None

    async def run(self) -> None:
        self._ran_at = self._flowed_at = time.monotonic()
        try:
            while True:
                self._is_checking = True
                await asyncio.sleep(TICK_SECONDS)
                self.check()
                if self._replication.replicator.child is None and not self._pause.is_fenced:
                    self._is_checking = False
                    await self._replication.replicator.ready.wait()
                    self._ran_at = self._flowed_at = time.monotonic()
        finally:
            self._is_checking = False
            self._open()

    def confirm_role(self) -> None:
        """Pause a primary's writes until the sentinels confirm that no failover is in progress.

        Call this when the server recovers from failing PINGs, which may have triggered a failover.
        """
        if self._is_checking and self._ask is not None and self._replication.primary is None:
            self._stalled_at = time.monotonic()
            self._close("PING has been failing")

    def check(self) -> None:
        now, replication = time.monotonic(), self._replication
        is_guarded = replication.primary is None
        cause = self._find_stall(now) if is_guarded and replication.is_replicated else ""
        self._ran_at = now
        replicas, self._replicas = self._replicas, len(replication.replicator.status.replicas)
        if cause:
            self._stalled_at = now
            self._close(cause)
            if now > self._down_at - NOTICE_SECONDS and not (self._pause.holds or self._gave_up):
                self._gave_up = True
                self._supervisor.plan.health.abandon_writes()
        elif not (is_guarded and self._is_confirming):
            self._open()
        if self._pause.is_fenced:
            has_lost_replica = self._replicas < replicas and replication.replicator.ready.is_set()
            if has_lost_replica and now >= self._brief_until:
                self._abandon_writes()  # the replica that left may have been promoted
            if self._pause.is_outdated:
                self._announce()

    @property
    def _is_confirming(self) -> bool:
        return self._confirming is not None and not self._confirming.done()

    def _find_stall(self, now: float) -> str:
        supervisor, pause = self._supervisor, self._pause
        # These pauses already stop writes. They count as a stall only in a sentinel group, where
        # they can cause a failover.
        is_paused = bool(pause.state[0] and (pause.mode or pause.for_block or pause.for_snapshot))
        # A planned restart keeps no write from the replicas, but it can cause a failover.
        is_restarting = self._awaits_shard()
        is_watched = (
            expects_failovers(self._config.values) or supervisor.plan.health.has_sentinels()
        )
        if not (is_paused and not pause.holds and self._ask) and not (is_restarting and is_watched):
            self._flowed_at = now
        if now - self._ran_at > STALL_SECONDS:
            return "the router was not responding"
        if now - self._flowed_at > STALL_SECONDS:
            return "commands are held"
        # This also catches a process that is waiting for the disk, but still sends heartbeats.
        if fault := supervisor.plan.health.fault:
            return fault
        if busy_scripts.running(supervisor.plan.page):
            return BUSY_SCRIPT
        # Sentinels reconnect to another worker, and the watchdog replaces a stuck one.
        has_spare = any(worker.state == "up" for worker in supervisor.workers)
        accepts_losses = self._config.values["shard-loss-policy"] == "continue"
        for child in supervisor.everyone:
            is_worker = child in supervisor.workers
            if not child.joined or (is_worker and has_spare and child.state != "busy"):
                continue
            if not child.ready and child in supervisor.shards:
                if (is_restarting or accepts_losses) and not is_watched:
                    continue
                return f"{child.name} is down"
            if supervisor.plan.health.vitals.silent_ms(child.number) > STALL_SECONDS * 1000:
                return f"{child.name} is not responding"
        return ""

    def _close(self, cause: str) -> None:
        if cause != BUSY_SCRIPT or self._ask is not None:
            self._brief_until = 0.0
        elif not self._pause.is_fenced:
            threshold_seconds = self._config.values["busy-reply-threshold"] / 1000
            self._brief_until = self._stalled_at - threshold_seconds + STALL_SECONDS
        if not self._pause.is_fenced:
            logger.warning("Pausing writes, which a failover could lose: %s", cause)
            self._pause.fence(True)
            self._announce()
        elif cause == BUSY_SCRIPT != self._cause:
            self._announce()  # so that the paused writes get BUSY
        self._cause = cause
        if self._ask is not None and not self._is_confirming:
            self._confirming = asyncio.ensure_future(self._confirm(self._ask))

    def _open(self) -> None:
        self._down_at, self._gave_up = math.inf, False
        if self._confirming is not None:
            self._confirming.cancel()
            self._confirming = None
        if self._pause.is_fenced:
            if self._replication.primary is None:
                logger.info("The stall has ended: resuming writes")
            self._supervisor.plan.health.set_contested(False)
            self._pause.fence(False)
            self._announce()

    def _abandon_writes(self) -> None:
        """Disconnect all clients that have a write in flight, because a failover could lose it."""
        # Use shared memory, not a control message. A worker that resumes after a stall may read
        # client commands before its control messages.
        health = self._supervisor.plan.health
        health.set_contested(self._ask is not None)
        health.abandon_writes()

    def _announce(self) -> None:
        self._supervisor.notify(self._supervisor.everyone, self._pause.announcement(at_once=True))

    async def _confirm(self, ask: Callable[[], Awaitable[Standing]]) -> None:
        """Poll the sentinels with `ask` until the stall is over and no failover is under way.

        Also return as soon as this server has become a replica.
        """
        while True:
            asked_at = time.monotonic()
            standing = await ask()
            if self._replication.primary is not None:
                break
            # With min-sync-replicas, no reply is sent before a replica has the write.
            if standing.down_in_ms < math.inf and not self._config.values.get("min-sync-replicas"):
                self._down_at = asked_at + standing.down_in_ms / 1000
            if standing.is_contested:
                if not self._pause.holds:  # a planned FAILOVER replicates the writes in flight
                    self._abandon_writes()
                    if standing.successor is not None:
                        logger.warning("Following %s:%d, which has taken over", *standing.successor)
                        self._replication.follow(*standing.successor)
            elif asked_at - self._stalled_at > (
                TICK_SECONDS if standing.is_heard else DOUBT_SECONDS_MAX
            ):
                break
            await asyncio.sleep(TICK_SECONDS)
