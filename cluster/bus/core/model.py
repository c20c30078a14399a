"""Defines cluster nodes, the bus connections to them, and the node table saved in nodes.conf."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Final, Protocol

from cluster.bus.core.packets import MYSELF, PRIMARY, REPLICA, WANTS_REPLICA, Address

NEVER: Final = -(2**80)
NOWHERE: Final = Address()


def random_id(rng: Random) -> str:
    return rng.randbytes(20).hex()


class Connection(Protocol):
    """A TCP connection. Data sent before it is established is queued."""

    @property
    def local_ip(self) -> str: ...

    @property
    def peer_ip(self) -> str: ...

    @property
    def buffered_bytes(self) -> int: ...

    def send(self, data: bytes) -> None: ...

    def close(self) -> None: ...


@dataclass(slots=True, eq=False)
class Link:
    """A bus connection to another node.

    Each pair of nodes has two connections. A node sends its pings on the one that it opened.
    """

    created_at: int
    inbound: bool
    node: Node | None = None  # None on an inbound link until a known node sends a packet on it
    established: bool = False
    closed: bool = False
    connection: Connection = field(init=False)


@dataclass(slots=True, eq=False, repr=False)
class Node:
    id: str
    shard_id: str
    flags: int
    address: Address = NOWHERE
    hostname: str = ""
    name: str = ""
    config_epoch: int = 0
    slots: int = 0
    primary: Node | None = None
    replicas: tuple[Node, ...] = ()
    offset: int = 0
    link: Link | None = None
    inbound_link: Link | None = None
    created_at: int = NEVER
    ping_sent: int | None = None  # when the oldest unanswered ping was sent
    pong_received: int = NEVER
    heard_at: int = NEVER
    failed_at: int = NEVER
    voted_at: int = NEVER  # when we last voted for one of its replicas
    reports: dict[Node, int] = field(default_factory=dict)  # reporter -> time of its failure report

    def __repr__(self) -> str:
        return f"{self.id} ({self.name})"

    @property
    def is_primary(self) -> bool:
        return bool(self.flags & PRIMARY)

    @property
    def is_replica(self) -> bool:
        return bool(self.flags & REPLICA)

    @property
    def leader(self) -> Node:
        """This node's primary, or the node itself if it has none.

        A node advertises the slots and config epoch of its leader.
        """
        return self.primary or self

    def attach(self, primary: Node | None) -> None:
        """Set this node's primary, and update the `replicas` of the old and the new primary."""
        if old := self.primary:
            old.replicas = tuple(node for node in old.replicas if node is not self)
            if not old.replicas:
                old.flags &= ~WANTS_REPLICA
        self.primary = primary
        if primary:
            primary.replicas += (self,)
            primary.flags |= WANTS_REPLICA


@dataclass(slots=True)
class Table:
    """The persistent cluster configuration: nodes, epochs and slots. No slot has two owners."""

    myself: Node
    nodes: dict[str, Node]
    current_epoch: int = 0
    last_vote_epoch: int = 0
    migrating: dict[int, Node] = field(default_factory=dict)
    importing: dict[int, Node] = field(default_factory=dict)

    @classmethod
    def create(cls, rng: Random) -> Table:
        myself = Node(random_id(rng), random_id(rng), MYSELF | PRIMARY)
        return cls(myself, {myself.id: myself})

    def owners(self, slots: int) -> list[Node]:
        """Return the nodes that own any slot in the bitmap `slots`. O(nodes)"""
        return [node for node in self.nodes.values() if node.slots & slots]

    @property
    def assigned(self) -> int:
        return sum(node.slots for node in self.nodes.values())

    @property
    def voters(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.slots and node.flags & PRIMARY]

    @property
    def quorum(self) -> int:
        return len(self.voters) // 2 + 1
