"""Lets one BGSAVE or BGREWRITEAOF serve the requests that arrive on several shards' ports.

Cluster clients see each shard as a node, and send these commands to every node. The first request
starts a job that covers all shards, so the later ones can share it.
"""

from __future__ import annotations


class Requesters:
    """Tracks which cluster nodes requested the running BGSAVE or BGREWRITEAOF.

    A `node` argument is a shard's index, or None for the main port.
    """

    def __init__(self) -> None:
        self._nodes: set[int] = set()

    def start(self, node: int | None) -> None:
        self._nodes = set() if node is None else {node}

    def join(self, node: int | None) -> bool:
        """Try to let the running BGSAVE or BGREWRITEAOF serve one more request; True if it can.

        Cluster clients send these commands to every shard's port, so one job serves one request per
        shard. `node` is the shard that received the request, or None for the main port. A request
        on the main port never shares a job with another request.
        """
        if node is None or not self._nodes or node in self._nodes:
            return False
        self._nodes.add(node)
        return True

    def clear(self) -> None:
        self._nodes.clear()
