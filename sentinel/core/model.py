"""Defines what a sentinel knows about a group: a primary, its replicas and the other sentinels."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from replication.election.ballot import Ballot
from replication.election.identity import Identity
from sentinel.core.address import Address
from sentinel.core.environment import NEVER, Environment
from sentinel.core.link import Link
from sentinel.core.messages import Replication
from sentinel.core.settings import Policy


class Vote(NamedTuple):
    leader: str = ""  # not saved: after a restart only the epoch is known
    epoch: int = 0


class Endpoint:
    """The address, connection and PING history of a server or another sentinel.

    Each other sentinel has a single endpoint, even if it monitors several of our primaries.
    """

    def __init__(self, environment: Environment, address: Address, run_id: str = "") -> None:
        now = environment.now()
        self.address = address
        self.run_id = run_id
        self.link = Link(environment)
        self.pinged_at = NEVER
        self.replied_at = now
        self.healthy_at = now
        self.waiting_since: int | None = None  # when the wait for a healthy reply began
        self.is_misaddressed = False  # a sentinel with another ID answers at this address
        self.rejects_login = False  # according to its last reply to PING
        self.last_error = ""  # so that a repeated error is logged once


@dataclass(slots=True, eq=False)
class Node:
    """A server or another sentinel, as seen within one monitored group."""

    endpoint: Endpoint
    down_since: int | None = None  # when it entered SDOWN; None while it is up
    last_down_at: int = NEVER
    greeted_at: int = NEVER

    @property
    def address(self) -> Address:
        return self.endpoint.address

    @property
    def link(self) -> Link:
        return self.endpoint.link

    @property
    def is_down(self) -> bool:
        return self.down_since is not None

    @property
    def is_connected(self) -> bool:
        return self.link.is_open


@dataclass(slots=True, eq=False, kw_only=True)
class Server(Node):
    subscription: Link
    role: str  # "master" or "slave", as last reported
    role_since: int
    upstream_since: int
    replication: Replication = field(default_factory=Replication)
    replids: tuple[str, ...] = ()  # its latest replication IDs as a primary, oldest first
    info: str | None = None
    polled_at: int = NEVER
    answered_at: int | None = NEVER  # None while an INFO is in flight
    reported_at: int = NEVER
    repaired_at: int = NEVER
    rebooted_at: int | None = None  # when a restart was noticed; None once it replies PONG
    script_kill_sent: bool = False
    listed: list[tuple[str, int]] = field(default_factory=list)  # the replicas in its INFO
    failover_state: str = ""
    asks_sentinels: bool = False
    member_id: str = ""
    ballot: Ballot | None = None  # its election state from INFO; None without min-sync-replicas
    identity: Identity | None = None
    is_foreign: bool = False  # it belongs to another group; see outsiders.py
    is_outdated: bool = False  # a member that is too old to vote or to be promoted
    checked_at: int = NEVER
    refusal: str = ""  # an error text if it denies SHARDIS ELECT to this sentinel

    @property
    def is_failing_over(self) -> bool:
        """Whether the server is running FAILOVER, and so pauses writes and refuses REPLICAOF."""
        return self.failover_state not in ("", "no-failover")

    @property
    def is_connected(self) -> bool:
        return self.link.is_open and self.subscription.is_open

    def disconnect(self) -> None:
        self.link.close()
        self.subscription.close()


@dataclass(slots=True, eq=False, kw_only=True)
class Peer(Node):
    """Another sentinel."""

    hello_at: int
    asked_at: int = NEVER
    answered_at: int = NEVER
    sees_down: bool = False
    can_vote: bool = True  # according to its reply to our last hello
    vote: Vote = field(default_factory=Vote)


class Stage(Enum):
    """The stage of a failover. The values appear as `failover-state` in SENTINEL MASTER."""

    ELECTION = "wait_start"
    SELECTION = "select_slave"
    PROMOTION = "wait_promotion"
    RECONFIGURATION = "reconf_slaves"


class Sync(Enum):
    """A replica's progress in switching to the new primary.

    The values appear as `flags` in SENTINEL REPLICAS.
    """

    SENT = "reconf_sent"
    RUNNING = "reconf_inprog"
    DONE = "reconf_done"


@dataclass(slots=True)
class Failover:
    """The state of one failover attempt led by this sentinel.

    Setting `Group.failover` to None aborts the attempt.
    """

    epoch: int
    forced: bool
    started_at: int
    stage_since: int
    stage: Stage = Stage.ELECTION
    coordinated: bool = False
    answered_at: int = NEVER  # when the primary replied to FAILOVER
    chosen: Server | None = None
    ordered_at: dict[Server, int] = field(default_factory=dict)  # when REPLICAOF was sent
    syncs: dict[Server, Sync] = field(default_factory=dict)
    # With min-sync-replicas: see fencing.py.
    fenced: bool = False
    flushes: bool = False  # the primary is healthy, so it first sends the replicas its last writes
    # For each server with a request in flight: the `dialed_at` of the connection that carries it.
    asking: dict[Server, int] = field(default_factory=dict)
    retry_at: dict[Server, int] = field(default_factory=dict)
    ballots: dict[Server, Ballot] = field(default_factory=dict)
    decided_at: int | None = None
    leased_until: int = NEVER


@dataclass(slots=True, eq=False)
class Group:
    name: str
    policy: Policy
    primary: Server
    replicas: list[Server] = field(default_factory=list)
    peers: dict[str, Peer] = field(default_factory=dict)  # by ID
    config_epoch: int = 0  # the epoch to report with the `advertised` primary
    vote: Vote = field(default_factory=Vote)
    odown_since: int | None = None
    stuck_since: int | None = None  # see fencing.is_stuck
    attempted_at: int = NEVER  # when this sentinel last started or voted for a failover
    progressed_at: int = NEVER  # see fencing.note_progress
    failover: Failover | None = None
    has_unresolved: bool = False  # the primary lists a replica whose hostname is not resolved yet

    @property
    def servers(self) -> list[Server]:
        return [self.primary, *self.replicas]

    @property
    def nodes(self) -> list[Node]:
        return [self.primary, *self.replicas, *self.peers.values()]

    @property
    def majority(self) -> int:
        return (len(self.peers) + 1) // 2 + 1

    @property
    def advertised(self) -> Server:
        """The server that this sentinel reports as the primary to clients and other sentinels.

        This is `primary`, except late in a failover that this sentinel leads. Then it is the
        promoted replica, because `primary` changes only when the failover ends.
        """
        failover = self.failover
        if failover and failover.chosen and failover.stage is Stage.RECONFIGURATION:
            return failover.chosen
        return self.primary

    def kind_of(self, node: Node) -> str:
        if isinstance(node, Peer):
            return "sentinel"
        return "master" if node is self.primary else "slave"

    def command(self, node: Node, name: str, *arguments: str) -> list[str]:
        """Return the arguments to send to `node` in order to run the command `name`.

        `sentinel rename-command` may replace the name, unless `node` is another sentinel.
        """
        return [name if isinstance(node, Peer) else self.policy.renames.get(name, name), *arguments]
