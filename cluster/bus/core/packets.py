"""Defines the packets of the cluster bus. `codec` has their wire format."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple


class Kind(IntEnum):
    """Packet types, named as in CLUSTER INFO."""

    PING = 0
    PONG = 1
    MEET = 2
    FAIL = 3
    PUBLISH = 4
    AUTH_REQ = 5
    AUTH_ACK = 6
    UPDATE = 7
    MFSTART = 8
    MODULE = 9
    PUBLISHSHARD = 10


# Node flags, with their values on the wire.
PRIMARY: Final = 1
REPLICA: Final = 2
PFAIL: Final = 4
FAIL: Final = 8
MYSELF: Final = 16
HANDSHAKE: Final = 32
NO_ADDRESS: Final = 64
MEET: Final = 128
WANTS_REPLICA: Final = 256
NO_FAILOVER: Final = 512
FAILING: Final = PFAIL | FAIL


class Address(NamedTuple):
    """A node's IP address and ports.

    With tls-cluster, `port` is the TLS client port and `other_port` the plain one. Without it, they
    are the other way round.
    """

    ip: str = ""
    port: int = 0
    other_port: int = 0
    bus_port: int = 0


Gossip = tuple[str, Address, int, int, int]
"""A gossip entry about a third node: (ID, address, flags, ping sent, pong received).

The times of the unanswered ping and the last pong are in Unix seconds, or 0 if there is none. This
is a plain tuple for speed, because a packet can carry hundreds.
"""


@dataclass(slots=True)
class Heartbeat:
    """The body of PING, PONG and MEET."""

    gossip: list[Gossip] = field(default_factory=list)
    hostname: str = ""
    name: str = ""
    shard_id: str = ""
    forgotten: dict[str, int] = field(default_factory=dict)  # blacklisted node ID -> seconds left


class Failure(NamedTuple):
    id: str


class Update(NamedTuple):
    id: str
    config_epoch: int
    slots: int


class Publication(NamedTuple):
    channel: bytes
    message: bytes


Body = Heartbeat | Failure | Update | Publication | None


@dataclass(slots=True)
class Packet:
    """A decoded cluster bus packet.

    If the sender is a replica, `slots` and `config_epoch` are those of its primary.
    """

    kind: int
    sender: str
    address: Address  # without an IP unless the sender has cluster-announce-ip
    flags: int = PRIMARY
    primary: str = ""
    current_epoch: int = 0
    config_epoch: int = 0
    offset: int = 0
    slots: int = 0
    cluster_down: bool = False
    paused: bool = False  # writes are paused for a manual failover, so `offset` is final
    forced: bool = False  # asks for a vote although the primary is up
    body: Body = None
