"""Defines one node's cluster state, and `Environment`, through which the node does all its I/O."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple, Protocol

from cluster.bus.core.model import NEVER, Connection, Link, Node, Table
from cluster.bus.core.packets import FAIL
from cluster.bus.core.settings import Settings


class Environment(Protocol):
    """The I/O interface of the cluster state machine, provided by the bus process or simulation.

    No method calls back into the state machine.
    """

    def connect(self, ip: str, port: int, link: Link) -> Connection: ...

    def save(self) -> None:
        """Write and fsync the nodes file. Raises OSError."""

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None: ...

    def log(self, level: int, text: str) -> None: ...


class ServerStatus(NamedTuple):
    """The router's report to the bus on the local server's health and replication state."""

    healthy: bool = False
    is_replica: bool = False
    offset: int = 0
    data_age_ms: int | None = None  # time since contact with the primary; None if never synced
    paused_until: int = 0  # echoes `Handover.pause_until` once `offset` is final
    serves: bool = True  # whether the server has applied a cluster view in which the state is ok
    electable: bool = True  # False if this replica has stopped applying its primary's stream
    # Whether the replication link is up, so that `offset` is in the primary's current history.
    is_linked: bool = False
    # While writes are paused, the (IP, port) of each replica that shares our replication history.
    synced_replicas: Sequence[tuple[str, int]] = ()
    is_blank: bool = False  # True for an empty replica that has not synced with its primary


@dataclass(slots=True)
class Election:
    starts_at: int
    rank: int
    epoch: int = 0  # 0 until votes have been requested
    votes: set[Node] = field(default_factory=set)


@dataclass(slots=True)
class ManualFailover:
    """The progress of a CLUSTER FAILOVER, as tracked by the replica that is taking over."""

    deadline: int
    caught_up: bool
    target_offset: int | None = None


@dataclass(slots=True)
class Handover:
    """A primary's record of a CLUSTER FAILOVER: who takes over, and how long writes pause."""

    replica: Node
    pause_until: int


@dataclass(slots=True)
class Stats:
    sent: Counter[int] = field(default_factory=Counter)
    received: Counter[int] = field(default_factory=Counter)
    overflows: int = 0


class State:
    def __init__(self, table: Table, settings: Settings, env: Environment, rng: Random) -> None:
        self.table = table
        self.myself = table.myself
        self.nodes = table.nodes
        self.settings = settings
        self.env = env
        self.rng = rng
        self.now = 0
        self.unix_offset_ms = 0
        self.server = ServerStatus()
        self.stats = Stats()

        self.blacklist: dict[str, int] = {}  # forgotten node ID -> when its entry expires
        self.disowned = 0  # bitmap of the slots that their owner has stopped advertising
        self.shuffled: list[Node] = []  # nodes in random order for gossip; empty when outdated
        self.suspects: list[Node] = []  # the nodes with PFAIL at the last tick
        self.orphans: dict[Node, int] = {}  # primary without a working replica -> since when
        self.probed_at = NEVER
        self.election: Election | None = None
        self.manual: ManualFailover | None = None
        self.handover: Handover | None = None
        self.complained_at = NEVER

        self.ok = False
        self.has_majority = True
        self.is_covered = False
        self.active_at = NEVER  # when we were last able to answer pings
        self.writable_at = NEVER

        self.outbox: list[tuple[Link, bytes]] = []
        self.owed_pongs: dict[Link, None] = {}
        self.must_announce = False
        self.dirty = False  # the nodes file is out of date
        self.save_error = ""
        self.save_failed_at = NEVER
        self.version = 1  # counts the changes that the server may have to act on
        self.assessed_version = 0
        self.lost_slots = 0  # slots whose keys the server has yet to delete
        self.atomic_imports: dict[bytes, int] = {}  # job name -> slots that our primary imports
        self.must_flush = False
        self.dropped_kind = -1  # the packet type to ignore (DEBUG DROP-CLUSTER-PACKET-FILTER)

    @property
    def is_healthy(self) -> bool:
        return self.server.healthy and not self.save_error

    @property
    def is_silent(self) -> bool:
        """Whether this node must stay out of gossip and elections.

        It must while it is unhealthy, and while it has been promoted but still runs as a replica.
        """
        return not self.is_healthy or (self.server.is_replica and self.myself.is_primary)

    @property
    def offset(self) -> int:
        """The replication offset that this node advertises.

        It is 0 while the node is being demoted, so that the node does not look like a synced
        replica.
        """
        return 0 if self.myself.is_replica and not self.server.is_replica else self.server.offset

    @property
    def offers_handover(self) -> bool:
        """Whether this primary may send its final replication offset during CLUSTER FAILOVER.

        It may once writes are paused, provided that the replica taking over has synced with it.
        """
        handover = self.handover
        if handover is None or handover.pause_until != self.server.paused_until:
            return False
        # The replica cannot check for itself that our offsets are comparable, because bus packets
        # carry no replication ID. So look for it among the synced replicas.
        unmatched = [(ip, port) for ip, port in self.server.synced_replicas]
        missing = []
        for node in self.myself.replicas:
            address = node.address
            own = (address.ip, address.port), (address.ip, address.other_port)
            if found := next((one for one in unmatched if one in own), None):
                unmatched.remove(found)
            elif node is handover.replica or not node.flags & FAIL:
                missing.append(node)
        # Behind NAT, replication addresses differ from bus addresses and cannot be matched. It is
        # then enough that there are as many unmatched synced replicas as unmatched live nodes.
        return handover.replica not in missing or len(missing) <= len(unmatched)

    def changed(self) -> None:
        self.dirty = True
        self.version += 1

    def next_epoch(self) -> int:
        self.table.current_epoch += 1
        self.dirty = True
        return self.table.current_epoch

    def unix_ms(self, moment: int | None) -> int:
        return 0 if moment is None or moment == NEVER else moment + self.unix_offset_ms

    def log(self, text: str) -> None:
        self.env.log(logging.INFO, text)

    def warn(self, text: str) -> None:
        self.env.log(logging.WARNING, text)
