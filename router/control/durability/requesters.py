"""Lets one BGSAVE or BGREWRITEAOF answer the same command sent to every shard.

With `cluster-member shards`, each shard acts as a node with its own port, and cluster clients send
these commands to every node. The first request starts a job that covers all shards, so the others
can share that job.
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
        """Try to add shard `node`'s request to the running BGSAVE or BGREWRITEAOF; True on success.

        One job serves at most one request from each shard's port. A request on the server's main
        port (`node` is None) never shares a job.
        """
        if node is None or not self._nodes or node in self._nodes:
            return False
        self._nodes.add(node)
        return True

    def clear(self) -> None:
        self._nodes.clear()
