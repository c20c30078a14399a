"""Defines the status that the replication process reports for INFO and ROLE.

Times come from time.monotonic(), unless they are marked as Unix time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple

from replication.backlog import BLOCK_BYTES
from replication.history import NO_ID, new_id

LinkState = Literal["connect", "connecting", "handshake", "sync", "connected"]
ReplicaState = Literal["wait_bgsave", "send_bulk", "online"]

STATUS_SECONDS_MAX: Final = 5.0
"""How long INFO waits for the replicator before it shows the last known status."""
DRAIN_SECONDS_MAX: Final = 2.0
"""How long to wait for the shards' latest writes to reach the replication stream.

This is long enough for the watchdog to notice a stalled shard.
"""
STALL_SECONDS_MIN: Final = 2
"""The shortest stall that is reported. It must exceed the second between a replica's ACKs."""
SILENT_REPLICA: Final = "is not acknowledging"
"""The end of `Stall.reason` when a replica is stalled, rather than this server."""
ANNOUNCE: Final = "announce"
"""Sent as PSYNC's replication ID by a continuous backup client that cannot store anything yet.

The server only records that the client exists, and starts no sync.
"""


class Stall(NamedTuple):
    """How long and why replication has made no progress, although it has pending input."""

    seconds: int
    reason: str


@dataclass(slots=True)
class LinkStatus:
    """The state and stats of a replica's connection to its primary."""

    state: LinkState = "connect"
    last_io: float = 0.0
    down_since: float | None = None  # None if the link is up, or has never been up
    read_offset: int = 0  # the offset received so far, but not necessarily applied
    sync_total_bytes: int = -1  # -1: not announced yet; 0: diskless
    sync_read_bytes: int = 0
    error: str = ""  # why the link is down
    stopped: bool = False  # the error is permanent, so there are no retries
    failover: Literal["", "accepted", "rejected"] = ""  # the answer to PSYNC FAILOVER
    address: str = ""
    local_address: str = ""
    primary_port: int = 0  # the primary's port for clients that we relay to it; 0: unknown
    relay_id: str = ""  # ties the relayed clients to this link, if the primary supports it
    json_rules: int = 0  # the primary's flags from protocol/settings/json_rules
    input_bytes: int = 0
    rounds: int = 0
    dependent_rounds: int = 0
    error_replies: int = 0


@dataclass(slots=True)
class ReplicaStatus:
    """The state of one replica that is connected to this server."""

    client: int
    ip: str
    port: int
    state: ReplicaState
    offset: int  # the last offset that it has acknowledged
    lag_seconds: int
    pending_bytes: int
    acknowledges: bool  # False if it sent SYNC instead of PSYNC, or only wants the RDB file
    is_synced: bool = False  # it is online, and has sent an ACK on this connection
    can_promise: bool = False  # its acknowledgements count for min-sync-replicas

    def has_reached(self, offset: int) -> bool:
        return self.is_synced and self.offset >= offset


@dataclass(slots=True)
class SyncStats:
    """Replication counters for INFO, such as full syncs and bytes sent.

    CONFIG RESETSTAT clears them.
    """

    full: int = 0
    partial_ok: int = 0
    partial_err: int = 0
    input_bytes: int = 0
    output_bytes: int = 0
    direct_bytes: int = 0  # output that bypassed the workers, so their stats do not count it
    limit_disconnections: int = 0


@dataclass(slots=True)
class Status:
    """The replicator's status. The defaults describe a server that has never replicated."""

    version: int = 0  # increases with every status that the replicator reports
    replid: str = field(default_factory=new_id)
    replid2: str = NO_ID
    offset: int = 0
    second_offset: int = -1
    database: int = 0
    has_backlog: bool = False
    backlog_bytes: int = 0
    spilled_bytes: int = 0  # the part of the backlog that is on disk
    good_replicas: int = 0
    acked_replicas: int = 0  # replicas with all writes so far; 0 unless `Describe` waited for those
    fsynced_replicas: int = 0  # the same, but only replicas that have fsynced them to their AOF
    crashes: int = 0  # the number of shard crashes that the replicator has been told about
    is_unused: bool = False
    is_flushed: bool = False  # only in the answer to Flush
    sends_snapshot: bool = False  # a diskless sync is running, even if the shards are done with it
    stall: Stall | None = None
    followers: int = 0  # continuous backup clients (followers), which are not among `replicas`
    follower_offset: int | None = None  # the lowest offset that a follower has acknowledged
    follower_seen_ms: int = 0  # Unix time at which the first follower connected
    backup_ms: int = 0  # Unix time up to which a follower has stored all writes
    replicas: list[ReplicaStatus] = field(default_factory=list)
    relays: list[str] = field(default_factory=list)  # relay IDs of the replicas that are alive
    heard_at: float = 0.0  # when a primary was last heard from, before the link to it was stopped
    link: LinkStatus = field(default_factory=LinkStatus)
    stats: SyncStats = field(default_factory=SyncStats)

    def buffer_bytes(self, backlog_size: int) -> tuple[int, int]:
        """Return the replication buffer's allocated size as (backlog bytes, replica output bytes).

        While replicas are connected, memory beyond `backlog_size` counts as their output.
        """
        allocated = -((self.spilled_bytes - self.backlog_bytes) // BLOCK_BYTES) * BLOCK_BYTES
        excess = max(allocated - backlog_size, 0) if self.replicas or self.followers else 0
        return allocated - excess, excess

    def encode(self) -> dict[str, Any]:
        nested = {"link": _fields_of(self.link), "stats": _fields_of(self.stats)}
        return {**_fields_of(self), **nested, "replicas": list(map(_fields_of, self.replicas))}

    def snapshot(self) -> object:
        """Return a copy of the field values, to compare with a later copy and detect changes.

        It includes the fields of `link`, `stats` and `replicas`. It is cheaper than `encode`.
        """
        nested = _LINK(self.link), _STATS(self.stats), list(map(_REPLICA, self.replicas))
        return _STATUS(self), nested

    @classmethod
    def decode(cls, fields: dict[str, Any]) -> Status:
        status = cls(**fields)
        status.replicas = [ReplicaStatus(**one) for one in fields["replicas"]]
        status.link = LinkStatus(**fields["link"])
        status.stall = status.stall and Stall(*status.stall)
        status.stats = SyncStats(**fields["stats"])
        return status


_STATUS, _LINK, _STATS, _REPLICA = (
    attrgetter(*record.__slots__) for record in (Status, LinkStatus, SyncStats, ReplicaStatus)
)


def _fields_of(record: Any) -> dict[str, Any]:
    """Return a record's fields as a dict. Ten times as fast as `asdict`, which copies them."""
    return {name: getattr(record, name) for name in record.__slots__}
