"""Checks for conditions under which `shards auto` must not change the shard count."""

from __future__ import annotations

import shutil
from dataclasses import dataclass

from actors.system.disk_queue import DATA_DISK
from router.config import Config
from router.control.clients.refusals import Refusals
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.saving import Saver
from router.control.lifecycle.shutdown import Shutdown
from router.control.maintenance.scheduler import Resource, Scheduler
from router.control.replication.failover import Failover
from router.control.replication.role import Replication
from router.control.replication.sync_target import SyncTarget
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.key_groups.regrouping import Regrouping
from router.control.topology.resizing.resizer import Resizer
from router.control.topology.slot_migration.disk_space import SHARD_DISK_BYTES
from router.control.topology.slot_migration.mover import SlotMover


@dataclass(slots=True)
class Obstacles:
    """Checks what prevents a resize. Each method returns a reason for the log and INFO, or None."""

    config: Config
    supervisor: Supervisor
    scheduler: Scheduler
    saver: Saver
    rewriter: Rewriter
    refusals: Refusals
    moves: SlotMover
    resizer: Resizer
    shutdown: Shutdown
    replication: Replication
    resync: SyncTarget
    failover: Failover
    regrouping: Regrouping

    def emergency(self) -> str | None:
        """Return a reason why no resize may run now, such as a failover, or None.

        Such a reason also stops a resize that is already running.
        """
        replication = self.replication
        if self.shutdown.begun.is_set() or self.scheduler.is_ending or replication.is_leaving:
            return "the server is shutting down"
        if self.scheduler.in_use(Resource.PROCESSES):
            return "a restart or an upgrade is in progress"
        if self.failover.is_running or not replication.is_settled or replication.is_asking:
            return "a failover is in progress"
        if replication.damaged:
            return "the dataset is damaged"
        if self.refusals.has_disk_error:
            return "the disk is full or failing"
        if self.resync.is_active:
            return "a full sync is in progress"
        return None

    def activity(self) -> str | None:
        """Return a reason not to start a resize because other work is in progress, or None."""
        status = self.replication.replicator.status
        if self.supervisor.is_loading:
            return "the dataset is loading"
        for child in self.supervisor.everyone:
            if not child.leaving and (not child.ready or child.is_stuck):
                return f"{child.name} is {child.state}"
        if status.sends_snapshot or any(one.state != "online" for one in status.replicas):
            return "a replica is syncing"
        if self.regrouping.is_active:
            return "the key groups are being changed"
        if self.resizer.is_changing or self.moves.is_busy:
            return "slots are being moved"
        if self.rewriter.in_background or not self.rewriter.is_whole.is_set():
            return "the AOF is being rewritten"
        if self.scheduler.in_use(Resource.DATASET):
            return "a save is in progress"
        if self.saver.barrier.client_pause.is_held:
            return "writes are paused"
        return None

    async def shortage(self, count: int) -> str | None:
        """Return a reason if memory or disk is too low to resize to `count` shards, else None."""
        used = self.supervisor.plan.page.total("used_memory")
        added = max(count - len(self.supervisor.shards), 0)
        if problem := await self.moves.limits.shortage(added):
            return problem
        # Moved keys are appended to their new shard's AOF, and a sharded snapshot is stored twice.
        needed = 2 * used + added * SHARD_DISK_BYTES if self.rewriter.is_on else 0
        needed += 2 * used if added and self.config["save"] else 0
        if needed:
            try:
                usage = await DATA_DISK.run(shutil.disk_usage, self.rewriter.place.path)
            except OSError:
                return "the data directory is unavailable"
            if usage.free < needed:
                return "there is not enough free disk space"
        return None
