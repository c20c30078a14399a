"""Shares a cluster node's routing table (ClusterView) in memory, so that a change wakes no process.

Contract
1. Every publication is a whole view. A reader may skip any number of them, and a process that is
   restarted needs nothing else.
2. There is one writer at a time: the router while it applies an assignment (a change of role or
   slots that the cluster bus has sent it), otherwise the bus process. A writer that dies halfway
   leaves the previous view in force.
3. When a slot changes owner, subscriptions to its channels end. A client can subscribe in another
   node's slot only after ASKING, which sets `asked_for_channel[0]`. Until then, workers are not
   woken when such a slot changes owner. A subscription that races with the change counts as made
   after the change.
4. While `deletions[0]` is not zero, keys are being deleted, and every view goes through the router,
   which waits for the workers. One of them may be about to send an UNLINK that an older view
   allowed.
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
    """The cluster view in shared memory. Create it before the first fork.

    `version[0]` changes whenever a view is published.
    """

    def __init__(self) -> None:
        self._bulletin = Bulletin(VIEW_BYTES_MAX)
        self._cached = 0, NO_CLUSTER
        self.version = self._bulletin.version
        self.asked_for_channel = shared_words(1)
        self.deletions = shared_words(1)  # deletions in progress; started only in an assignment

    def publish(self, view: ClusterView) -> None:
        """Publish a view to all processes. O(slots + nodes)"""
        self._bulletin.publish(view.encode())
        self._cached = self.version[0], view

    def read(self) -> tuple[int, ClusterView]:
        """Return (version, current view). O(1) unless the view has changed since the last call."""
        if self._cached[0] != self.version[0]:
            version, fields = self._bulletin.read()
            self._cached = version, ClusterView.decode(fields)
        return self._cached
