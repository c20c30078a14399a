"""Defines `ClusterView`, the routing table that the cluster bus publishes to the other processes.

It is used with `cluster-member server`, where the whole server is one node of a Redis Cluster.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

UNASSIGNED: Final = -1


def owner_code(node: int) -> str:
    """Return the character that stands for `node` in `ClusterView.owners`.

    `node` is a node's index, or UNASSIGNED for a slot without an owner.
    """
    return chr(node + 1)


class NodeView(NamedTuple):
    """A node's client addresses. A port that it does not have is 0."""

    id: str
    ip: str
    hostname: str
    port: int
    tls_port: int


class ClusterView(NamedTuple):
    """The cluster state that a node needs to serve or redirect a command.

    The fields refer to nodes by their index in `nodes`.
    """

    myself: int
    nodes: list[NodeView]
    # One `owner_code` per slot. As a str, it can be mapped quickly with str.translate, however
    # fragmented the slot ranges are.
    owners: str
    primary: int  # the node that we replicate, or -1
    migrating: list[tuple[int, int]]  # slot, target
    importing: list[tuple[int, int]]  # slot, source
    ok: bool

    def owner(self, slot: int) -> int:
        return ord(self.owners[slot]) - 1

    def is_shared(self) -> bool:
        """Whether this node may hold only a part of the cluster's keys.

        That is so if a slot is migrating away, or is owned by a node other than this one or its
        primary.
        """
        own = owner_code(self.myself if self.primary == UNASSIGNED else self.primary)
        return bool(self.migrating or self.owners.strip(own + owner_code(UNASSIGNED)))

    def mask(self, by_owner: Mapping[int, int], default: int = 0) -> bytearray:
        """Return one byte per slot: `by_owner[node]` for the node that owns the slot.

        Unassigned slots, and those of nodes not in `by_owner`, get `default`.
        """
        values = [default, *(by_owner.get(node, default) for node in range(len(self.nodes)))]
        return bytearray(self.owners.translate(values), "latin-1")

    def encode(self) -> list[Any]:
        return list(self)

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> ClusterView:
        myself, nodes, owners, primary, migrating, importing, ok = fields
        return cls(
            myself,
            [NodeView(*node) for node in nodes],
            owners,
            primary,
            [(slot, node) for slot, node in migrating],
            [(slot, node) for slot, node in importing],
            ok,
        )
