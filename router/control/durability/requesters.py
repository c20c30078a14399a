"""Lets the nodes of a cluster share one BGSAVE or BGREWRITEAOF.

Cluster clients send these commands to every node, but the first one already covers all shards.
"""

from __future__ import annotations


class Requesters:
    """The nodes that asked for the running job. None stands for the main port."""

    def __init__(self) -> None:
        self._nodes: set[int] = set()

    def start(self, node: int | None) -> None:
        self._nodes = set() if node is None else {node}

    def join(self, node: int | None) -> bool:
        """Add a node to a job that another node started. Return False if it cannot join."""
        if node is None or not self._nodes or node in self._nodes:
            return False
        self._nodes.add(node)
        return True

    def clear(self) -> None:
        self._nodes.clear()
