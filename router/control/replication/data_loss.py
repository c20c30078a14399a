"""Marks the dataset as damaged after a loss of data, and clears the mark once it is resolved.

A damaged server stops serving its data, so that the loss does not spread through replication.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from router.common.log import logger
from router.config import Config
from router.control.clients.refusals import Refusals
from router.control.replication.role import Replication
from router.control.supervisor.child import Child, Role
from router.control.supervisor.supervisor import Supervisor


@dataclass(eq=False, repr=False)
class DataLoss:
    """Applies `shard-loss-policy`, so that a data loss does not spread to other servers."""

    _config: Config
    _supervisor: Supervisor
    _refusals: Refusals
    _replication: Replication
    _has_complete_aof: Callable[[], bool]  # whether a crashed shard will get all its data back

    def process_exited(self, child: Child, planned: bool) -> None:
        supervisor, damage = self._supervisor, self._replication.damage
        has_crashed = child.role is Role.SHARD and child.joined and not planned
        if not has_crashed or supervisor.stopping or supervisor.is_loading:
            return
        if self._has_complete_aof() or child.index in supervisor.plan.snapshots:
            return
        if damage.awaited or not damage.reason:
            self.data_lost(f"{child.name} crashed without a complete AOF")

    def data_lost(self, reason: str, awaited: int | None = None) -> None:
        """Handle a loss of data, by refusing data commands if `shard-loss-policy` is stop.

        A server that does not use replication keeps serving in any case. If restoring one shard's
        AOF files would undo the loss, pass that shard's index as `awaited`.
        """
        self._replication.note_loss()
        if self._replication.is_replicated and self._config["shard-loss-policy"] == "stop":
            self._replication.damage.set(reason, awaited)
            self._replication.damage.log()
            self._replication.update_refusals()

    def aof_reloaded(self, shard: int, is_complete: bool) -> None:
        """Resume serving after a data loss, if `shard` has now recovered the data from its AOF.

        Call this when the shard has reloaded its AOF. `is_complete` says whether the AOF had all
        its data, for example because an operator put deleted files back.
        """
        awaited = self._replication.damage.awaited
        if not is_complete or self._replication.primary is not None:
            awaited.clear()  # the damage stays; a replica needs a full sync in any case
        elif awaited == {shard}:  # no other shard's AOF is still missing
            logger.warning("The AOF is complete again: the dataset is no longer damaged")
            self._clear()
        awaited.discard(shard)

    def data_replaced(self) -> None:
        self._replication.is_blank = False
        if self._replication.damaged:
            logger.warning("The full sync has replaced the damaged dataset")
            self._clear()

    def accept_loss(self) -> Awaitable[None]:
        """Resume serving after a shard has lost data, without the keys that were lost.

        Replicas that sync from this server will lose the same keys.
        """
        logger.warning("Data loss accepted (%s)", self._replication.damage.reason)
        self._clear()
        return self._refusals.tell()

    def _clear(self) -> None:
        self._replication.damage.clear()
        self._replication.update_refusals()
