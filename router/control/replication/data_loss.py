"""Decides what the server does when a shard has lost writes, so that nobody sees a partial loss.

A server that uses replication becomes *damaged*: it stops serving its data, so that the loss does
not spread to its replicas. Any other server restarts all its shards from disk, as Redis would.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Container
from dataclasses import dataclass

from router.common.log import logger
from router.config import Config
from router.control.clients.refusals import Refusals
from router.control.replication.role import Replication
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import Supervisor


@dataclass(eq=False, repr=False)
class DataLoss:
    """Applies `shard-loss-policy`, and counts the losses for INFO."""

    _config: Config
    _supervisor: Supervisor
    _refusals: Refusals
    _replication: Replication
    _has_complete_aof: Callable[[], bool]  # whether a crashed shard will get all its data back
    _restart_all: Callable[[str], None]  # takes the reason
    _saved_until: Callable[[], float]  # the Unix time of the data on disk, or 0 if it is unknown
    _abandoned: Container[int]  # the shards whose keys an operator has given up

    def __post_init__(self) -> None:
        self.count = 0
        self.last_time = self.last_since = 0.0  # Unix times: the loss, and its first lost write
        self._is_counted = False  # further reports are about the same crash
        self._doubted: dict[int, str] = {}  # why a shard that is down may load only part of its AOF

    def process_exited(self, child: Child, planned: bool) -> None:
        supervisor, damage = self._supervisor, self._replication.damage
        has_crashed = child.role is Role.SHARD and child.joined and not planned
        if not has_crashed or supervisor.stopping or supervisor.is_loading:
            return
        if self._has_complete_aof() or child.index in supervisor.plan.snapshots:
            return
        if all(owner != child.index for *_, owner in supervisor.plan.slots):
            return
        if child.exits_since_ready > 1 and not self._replication.is_replicated:
            return  # this process has served nobody
        if damage.awaited or not damage.reason:
            self.data_lost(f"{child.name} crashed without a complete AOF")

    def shard_ready(self) -> None:
        self._is_counted = False

    def data_lost(self, reason: str, awaited: int | None = None) -> None:
        """Handle a loss of data as `shard-loss-policy` says.

        If restoring one shard's AOF files would undo the loss, pass that shard's index as
        `awaited`.
        """
        supervisor, replication = self._supervisor, self._replication
        if supervisor.is_reloading:
            return
        self._count()
        replication.note_loss()
        if self._config["shard-loss-policy"] != "stop":
            return
        if replication.is_replicated or replication.damaged:
            self._damage(reason, awaited)
        elif supervisor.plan.nodes or supervisor.stopping:
            pass  # each shard with a port is a node, and fails by itself
        elif awaited is None or len(supervisor.shards) == 1:
            self._restart_all(reason)
        else:  # no start can make altered files fit the others, but someone may put them back
            self._doubted[awaited] = reason

    def aof_reloaded(self, shard: int, is_complete: bool) -> None:
        """Resume or stop serving, depending on whether `shard` has recovered all its data.

        Call this when the shard has reloaded an AOF that was reported as lost. `is_complete` is
        true if an operator has put deleted files back, for example.
        """
        reason = self._doubted.pop(shard, "")
        if reason and not is_complete and shard not in self._abandoned:
            self._damage(reason, None)
        awaited = self._replication.damage.awaited
        if not is_complete or self._replication.primary is not None:
            awaited.clear()  # the damage stays; a replica needs a full sync in any case
        elif awaited == {shard}:  # no other shard's AOF is still missing
            logger.warning("The AOF is complete again: the dataset is no longer damaged")
            self._clear()
        awaited.discard(shard)

    def _count(self) -> None:
        if not self._is_counted:
            self._is_counted = True
            self.count += 1
            self.last_time, self.last_since = time.time(), self._saved_until()

    def _damage(self, reason: str, awaited: int | None) -> None:
        self._replication.damage.set(reason, awaited)
        self._replication.damage.log()
        self._replication.update_refusals()

    def data_replaced(self) -> None:
        self._replication.is_blank = False
        if self._replication.damaged:
            logger.warning("The full sync has replaced the damaged dataset")
            self._clear()

    async def accept_loss(self) -> None:
        """Resume serving after a shard has lost data, without the keys that were lost.

        Replicas that sync from this server will lose the same keys.
        """
        logger.warning("Data loss accepted (%s)", self._replication.damage.reason)
        self._clear()
        await self._refusals.tell()

    def _clear(self) -> None:
        self._replication.damage.clear()
        self._replication.update_refusals()
