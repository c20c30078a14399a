"""Preserves the replication ID and offset across a restart or upgrade, to avoid a full sync.

1. Before the server stops, it pauses writes and waits for its replicas to catch up.
2. It stores the ID and offset in the final RDB snapshot. If the AOF is on, it stores them in a
   small marker file next to the AOF.
3. At the next start, it reads them back, so that replication can continue with a partial resync.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass
from typing import Final

from actors.system.disk_queue import DATA_DISK
from replication import orders
from replication.history import Position
from replication.status import ReplicaStatus, Status
from replication.stream.endpoint import record_from_boot
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.saving import Saver
from router.control.replication.markers import take_position, write_position
from router.control.replication.role import Replication
from router.control.supervisor.supervisor import Supervisor

SHUTDOWN: Final = "shutdown"
POLL_SECONDS: Final = 0.005
SETTLE_SECONDS_MIN: Final = 1.0
"""The time that commands in flight get to finish, even if shutdown does not wait for replicas."""


@dataclass(eq=False, repr=False)
class Continuity:
    _config: Config
    _supervisor: Supervisor
    _replication: Replication
    _saver: Saver
    _rewriter: Rewriter

    def __post_init__(self) -> None:
        self._final: Status | None = None
        self._marked: Position | None = None  # the position at which the AOF ended, from the marker
        self.deadline: float | None = None  # monotonic time; set only while waiting for replicas

    @property
    def is_damaged(self) -> bool:
        return self._replication.damaged

    def read_marker(self) -> None:
        """Read and delete the file with the replication ID and offset at which the AOF ends.

        `restore` uses the result. Call this before startup renames any AOF files, because the
        stored offset is ignored if they have changed. Raises OSError.
        """
        self._marked = take_position(self._rewriter.place.path, self._config)

    def restore(self, *, from_aof: bool) -> None:
        """Continue replication from the ID and offset stored at the last shutdown.

        `from_aof` says whether the dataset will be loaded from the AOF or from the RDB snapshot.
        Call this after startup has checked the data files, and before it forks any child. Raises
        OSError.
        """
        replication = self._replication
        self._final = None
        position, self._marked = self._marked, None
        if not from_aof:
            stored = self._saver.files.loaded_position
            position = None if stored is None else Position(*stored)
        replication.damage.load()
        if replication.damaged:
            replication.damage.log()
            position = None
        if position is not None and replication.primary is None:
            record_from_boot(self._supervisor.plan.directory.path)
        replication.prepare(position)

    async def wait_for_replicas(self, seconds: float, interrupt: asyncio.Event) -> None:
        """Pause writes, and wait up to `seconds` for the replicas to catch up.

        Setting `interrupt` ends the wait early. Writes stay paused until `cancel` is called.
        """
        replication = self._replication
        if not replication.replicator.ready.is_set() or self._supervisor.is_loading:
            return
        deadline = time.monotonic() + seconds
        replication.writes.hold(SHUTDOWN)
        self._final = None
        is_busy = any(map(self._supervisor.is_deaf, self._supervisor.shards))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(max(0 if is_busy else seconds, SETTLE_SECONDS_MIN)):
                await replication.settled()
                self._final = await replication.writes.final_status()
        if self._final is None:
            return
        status, offset = self._final, self._final.offset
        if seconds and (_lagging(status, offset) or _follower_lags(status, offset)):
            logger.info("Waiting for replicas before shutting down.")
            self.deadline = deadline
            replication.replicator.tell(orders.RequestAcks())
            status = await replication.status(drain=False)
        # A continuous backup client (follower) must also receive the GETACK, to resume later.
        first, end = self._final, status.offset
        while _is_behind(status, first) or _follower_lags(status, end):
            if time.monotonic() >= deadline or interrupt.is_set():
                break
            await asyncio.sleep(POLL_SECONDS)
            status = await replication.status(drain=False)
        self._final, self.deadline = status, None
        _log_replicas(status, offset)

    def cancel(self) -> None:
        """Resume writes after an aborted shutdown."""
        self._final = self.deadline = None
        self._replication.writes.release(SHUTDOWN)

    async def stop_processes(self, timeout_seconds: float, *, at_once: bool = False) -> None:
        """Stop the workers and shards, then record the replication position at which the AOF ends.

        Processes still running after `timeout_seconds` are killed, and no position is recorded.
        With `at_once`, workers do not finish their commands in flight.
        """
        final, rewriter = self._final, self._rewriter
        is_synced = (
            final is not None and rewriter.is_on and await rewriter.is_complete(SETTLE_SECONDS_MIN)
        )
        last = self._replication.replicator.status
        is_clean = await self._supervisor.stop(timeout_seconds, at_once=at_once)
        if final is None or last.link.state == "sync":  # the dataset may have been replaced since
            return
        if self._replication.needs_full_sync:
            return
        position = self._replication.position_of(final)
        if position and is_synced and is_clean and position == self._replication.position_of(last):
            try:
                await DATA_DISK.run(write_position, rewriter.place.path, self._config, position)
            except OSError as error:
                logger.warning("Cannot save the replication offset: %s", error)


def _lagging(status: Status, offset: int) -> list[ReplicaStatus]:
    return [one for one in status.replicas if one.acknowledges and not one.has_reached(offset)]


def _follower_lags(status: Status, offset: int) -> bool:
    return status.follower_offset is not None and status.follower_offset < offset


def _is_behind(status: Status, final: Status) -> bool:
    """Return whether any replica has yet to receive this server's last write.

    `status` is the current replication status, and `final` is the status when writes stopped.
    """
    # If the replication ID has changed, replicas that have yet to reconnect are behind too.
    has_ended = final.has_backlog and status.replid != final.replid
    is_missing = has_ended and len(status.replicas) < len(final.replicas)
    return is_missing or bool(_lagging(status, final.offset))


def _log_replicas(status: Status, offset: int) -> None:
    lagging, count = _lagging(status, offset), len(status.replicas)
    for one in lagging:
        logger.info(
            "Lagging replica %s:%d reported offset %d behind master, lag=%d, state=%s.",
            *(one.ip, one.port, offset - one.offset, one.lag_seconds, one.state),
        )
    if count:
        logger.info(
            "%d of %d replicas are in sync when shutting down.", count - len(lagging), count
        )
