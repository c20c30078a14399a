"""Checks whether the server is healthy and settled enough for `shards auto` to resize it.

Which operations exclude a resize is the scheduler's decision; see maintenance/scheduler.py.
"""

from __future__ import annotations

from dataclasses import dataclass

from router.control.clients.refusals import Refusals
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.saving import Saver
from router.control.lifecycle.shutdown import Shutdown
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.replication.failover import Failover
from router.control.replication.role import Replication
from router.control.replication.sync_target import SyncTarget
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.resizing.resizer import Resizer
from router.control.topology.slot_migration.mover import SlotMover


@dataclass(slots=True)
class Obstacles:
    """Checks what prevents a resize. Each method returns a reason for the log and INFO, or None."""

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

    def emergency(self) -> str | None:
        """Return a reason why no resize may run now, such as a failover, or None.

        Such a reason also stops a resize that is already running.
        """
        replication = self.replication
        if self.shutdown.begun.is_set() or self.scheduler.is_ending or replication.is_leaving:
            return "the server is shutting down"
        if conflict := self.scheduler.conflict(Operation.RESTART):
            return conflict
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
        # These three also cover the time between an operation's steps, when it holds no lock.
        if status.sends_snapshot or any(one.state != "online" for one in status.replicas):
            return Operation.SEND_SYNC.status
        if self.resizer.is_changing or self.moves.is_busy:
            return Operation.MOVE_SLOTS.status
        if not self.rewriter.is_whole.is_set():
            return Operation.REWRITE.status
        if conflict := self.scheduler.conflict(Operation.ADD_SHARD):
            return conflict
        return "writes are paused" if self.saver.barrier.client_pause.is_held else None
