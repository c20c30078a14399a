"""Keeps a cluster node's routing table (ClusterView) in shared memory.

Processes read the table when they need it, so an update does not have to wake them. Each update is
a complete table. A reader may therefore skip updates, and a restarted process needs only the
latest. If a writer dies halfway, the previous table stays in force.

There is one writer at a time. Normally the cluster bus process writes the table itself. But some
changes need more work, such as a change of this node's role or slots. The bus process hands those
to the router, which applies them and writes the table.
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
        # Set once a client has used ASKING for a shard channel, the only way to subscribe in
        # another node's slot. From then on, even a slot that moves between two other nodes must
        # wake the workers, to end its subscriptions. A subscription that races with a move counts
        # as made after the move.
        self.asked_for_channel = shared_words(1)
        # How many tasks are deleting the keys of slots that this node has lost. Only a new
        # assignment starts one. While any runs, a worker may be about to send an UNLINK based on an
        # older view. So every new view must go through the router, which waits for the workers.
        self.deletions = shared_words(1)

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
