"""What the cluster bus tells the workers and shards of a `cluster-member server` node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple


class NodeView(NamedTuple):
    """Where clients reach a node. A port that it does not have is 0."""

    id: str
    ip: str
    hostname: str
    port: int
    tls_port: int


class ClusterView(NamedTuple):
    """All that is needed to serve or redirect a command. Nodes are named by index."""

    myself: int
    nodes: list[NodeView]
    ranges: list[tuple[int, int, int]]  # first, last, owner; ascending, with gaps if unassigned
    primary: int  # the node that we replicate, or -1
    migrating: list[tuple[int, int]]  # slot, target
    importing: list[tuple[int, int]]  # slot, source
    ok: bool

    def encode(self) -> list[Any]:
        return list(self)

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> ClusterView:
        myself, nodes, ranges, primary, migrating, importing, ok = fields
        return cls(
            myself,
            [NodeView(*node) for node in nodes],
            [(first, last, owner) for first, last, owner in ranges],
            primary,
            [(slot, node) for slot, node in migrating],
            [(slot, node) for slot, node in importing],
            ok,
        )
