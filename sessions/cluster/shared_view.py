"""Keeps a cluster node's routing table (ClusterView) in shared memory.

Processes read it when they need it, so an update does not have to wake them.

Contract
1. Each update is a complete view. A reader may skip any number of updates, and a restarted process
   needs only the latest.
2. There is one writer at a time. Normally that is the cluster bus process. When this node's role or
   slots change, the router applies the change and writes the view instead. If a writer dies
   halfway, the previous view stays in force.
3. When a slot changes owner, workers must be woken to end the SSUBSCRIBE subscriptions in it. This
   is normally skipped for a move between two other nodes, because a client here can subscribe in
   their slots only after ASKING. Such a subscription sets the flag `asked_for_channel[0]`, which
   disables the shortcut. A subscription that races with a move counts as made after the move.
4. `deletions[0]` counts the running tasks that delete the keys of slots this node has lost. While
   there are any, a worker may be about to send an UNLINK based on an older view. So every new view
   must then go through the router, which waits for the workers.
"""

from __future__ import annotations

from typing import Final

from actors.ipc.bulletin import Bulletin
from actors.ipc.vitals import shared_words
from sessions.cluster.routes import NO_CLUSTER
from sessions.cluster.view import ClusterView

VIEW_BYTES_MAX: Final = 16 << 20
"""Twice the size of 16,384 nodes with the longest hostnames. Unused pages take no memory."""


class SharedView:
    """Shares the cluster routing state (a `ClusterView`) between processes, in shared memory.

    Create it before the first fork. `version[0]` changes whenever a new view is published.
    """

    def __init__(self) -> None:
        self._bulletin = Bulletin(VIEW_BYTES_MAX)
        self._cached = 0, NO_CLUSTER
        self.version = self._bulletin.version
        self.asked_for_channel = shared_words(1)
        self.deletions = shared_words(1)  # how many are running; only an assignment starts one

    def publish(self, view: ClusterView) -> None:
        """Write new cluster routing state to shared memory for all processes. O(slots + nodes)"""
        self._bulletin.publish(view.encode())
        self._cached = self.version[0], view

    def read(self) -> tuple[int, ClusterView]:
        """Return (version, current view). O(1) unless the view has changed since the last call."""
        if self._cached[0] != self.version[0]:
            version, fields = self._bulletin.read()
            self._cached = version, ClusterView.decode(fields)
        return self._cached
