"""Lets one BGSAVE or BGREWRITEAOF answer the requests sent to several shards' ports.

Cluster clients see each shard as a node, and send these commands to every node. The first request
already covers all shards.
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
        """Let `node` share the running job that another node started, and return whether it may.

        It may not if it has already asked, or if either request did not come from a shard's port.
        """
        if node is None or not self._nodes or node in self._nodes:
            return False
        self._nodes.add(node)
        return True

    def clear(self) -> None:
        self._nodes.clear()
