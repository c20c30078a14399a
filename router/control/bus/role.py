"""Applies the cluster bus's decisions to this server: its role, and the cluster's state.

The role is primary or replica. This module also reports the server's replication state to the bus.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final

from cluster.bus.core.assignment import Assignment
from cluster.bus.core.state import ServerStatus
from cluster.bus.runtime.messages import now_ms
from router.control.bus.node_data import NodeData
from router.control.replication.role import Replication
from sessions.cluster.view import ClusterView

POLL_SECONDS: Final = 0.4
"""The interval for polling the replication offset.

It is shorter than the delay before a failover election, so replicas are ranked by final offsets.
"""
HURRIED_POLL_SECONDS: Final = 0.01
FAILOVER: Final = "cluster failover"


class NodeRole:
    def __init__(self, data: NodeData, replication: Replication) -> None:
        self.data = data
        self.is_loaded = False
        self.on_change: Callable[[], None] = lambda: None  # sends `status` to the bus at once
        self._replication = replication
        self._applying = asyncio.Lock()  # a dead bus's last assignment may still be in progress
        self._is_replica = False
        self._serves = False
        self._offset = 0
        self._is_linked = False
        self._contact_at: float | None = None  # last contact with the primary whose data we hold
        self._hurried_until = 0.0
        self._poll_due = asyncio.Event()
        self._pause_until = 0
        self._draining: asyncio.Task[None] | None = None
        # Once a manual failover has stopped all writes: (final offset, synced replicas).
        self._final: tuple[int, list[tuple[str, int]]] | None = None

    @property
    def is_pausing(self) -> bool:
        return self._draining is not None

    def status(self, *, is_awake: bool) -> ServerStatus:
        healthy = is_awake and self.is_loaded and not self._replication.damaged
        status = ServerStatus(healthy, self._is_replica, self._offset, serves=self._serves)
        if self._final is not None:
            offset, synced = self._final
            status = status._replace(offset=offset, synced_replicas=synced)
            return status._replace(paused_until=self._pause_until)
        if not self._is_replica:
            return status
        status = status._replace(electable=self._replication.is_electable)
        status = status._replace(is_linked=self._is_linked, is_blank=self._replication.is_blank)
        if self._contact_at is None:
            return status._replace(offset=0)
        return status._replace(data_age_ms=int((time.monotonic() - self._contact_at) * 1000))

    def hurry(self, seconds: float) -> None:
        """Poll this replica's replication offset more often for the next `seconds`.

        This shortens a manual failover, in which the primary's clients are paused until this
        replica is seen to have caught up.
        """
        self._hurried_until = time.monotonic() + seconds
        self._poll_due.set()

    def restart_stopped_link(self) -> None:
        """Begin a full sync if this replica has stopped replicating because of invalid data.

        Called for CLUSTER REPLICATE. If that names the current primary, the node's role does not
        change, so nothing else would restart the link.
        """
        self._replication.restart_stopped_link()

    async def poll(self) -> None:
        """Keep polling the replication offset and link state, for reports to the bus.

        This is a separate task, so that a slow poll does not delay heartbeats.
        """
        while True:
            hurried = self._is_replica and time.monotonic() < self._hurried_until
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(HURRIED_POLL_SECONDS if hurried else POLL_SECONDS):
                    await self._poll_due.wait()
            self._poll_due.clear()
            status = await self._replication.status(drain=False)
            before = self._offset, self._is_linked
            self._offset = status.offset
            self._is_linked = status.has_backlog and status.link.state == "connected"
            if not status.has_backlog:
                self._contact_at = None
            elif status.link.state == "connected":
                self._contact_at = status.link.last_io
            elif status.link.down_since is not None:
                self._contact_at = status.link.down_since
            if self._is_replica and (self._offset, self._is_linked) != before:
                self.on_change()

    async def apply(self, assignment: Assignment) -> None:
        """Apply the role, slot ownership and write pause that the cluster bus has decided on."""
        async with self._applying:
            if assignment.is_replica:
                await self._be_replica(assignment)
            else:
                await self._be_primary(assignment)
            self._serves = assignment.view.ok
            await self._pause(assignment.pause_until)

    async def _be_replica(self, assignment: Assignment) -> None:
        before, address = self.data.view, (assignment.primary_ip, assignment.primary_port)
        # Publish first, so that clients are already being redirected when the role changes.
        await self.data.publish_view(assignment.view)
        self._is_replica = True
        if all(address) and address != self._replication.primary:
            if _replicated_slots(before) != _replicated_slots(assignment.view):
                self._contact_at = None
            self._is_linked = False
            self._replication.follow(*address)
            await self._role_in_force()

    async def _be_primary(self, assignment: Assignment) -> None:
        if self._is_replica:
            self._replication.promote()
            await self._role_in_force()
        # Publish after the promotion, so that clients are served only once this is a primary.
        are_empty = await self.data.publish_view(assignment.view, assignment.lost_slots)
        self._is_replica, self._contact_at = False, None
        if assignment.flush:
            await self.data.flush()
        elif assignment.lost_slots and not are_empty:
            await self.data.delete_slots(assignment.lost_slots)

    async def _role_in_force(self) -> None:
        if self.is_loaded:  # otherwise the startup sequence waits for it
            await self._replication.settled()

    async def _pause(self, until_ms: int) -> None:
        if until_ms == self._pause_until:
            return
        if self._draining is not None:
            self._draining.cancel()
        self._pause_until, self._draining, self._final = until_ms, None, None
        if until_ms:
            seconds = (until_ms - now_ms()) / 1000
            self._draining = asyncio.create_task(self._hand_over(seconds))
        else:
            self._replication.writes.release(FAILOVER)

    async def _hand_over(self, seconds: float) -> None:
        """Pause writes for `seconds`, so that a replica can catch up for a manual failover.

        Then, until cancelled, keep the cluster bus informed of the final replication offset and of
        which replicas are synced.
        """
        replication = self._replication
        replication.writes.hold(FAILOVER, seconds)
        status = await replication.writes.final_status()
        while True:
            replicas = status.replicas if replication.position_of(status) else []
            final = status.offset, [(one.ip, one.port) for one in replicas if one.is_synced]
            if final != self._final:
                self._final = final
                self.on_change()
            await asyncio.sleep(HURRIED_POLL_SECONDS)
            status = await replication.status()


def _replicated_slots(view: ClusterView) -> bytearray:
    return view.mask({view.primary: 1})
