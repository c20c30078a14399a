"""Defines the status that the replication process reports for INFO and ROLE.

Times are time.monotonic().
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
"""After this long INFO shows the last known status."""
DRAIN_SECONDS_MAX: Final = 2.0
"""Long enough for the watchdog to notice a shard that holds up the stream."""
STALL_SECONDS_MIN: Final = 2
"""Longer than the second between a replica's acknowledgements."""
SILENT_REPLICA: Final = "is not acknowledging"
"""Ends the reason of a stall that does not hold up the server's own offset."""
ANNOUNCE: Final = "announce"
"""In place of the ID in a backup follower's PSYNC: it cannot store anything yet."""


class Stall(NamedTuple):
    """The stream has input, but is not advancing."""

    seconds: int
    reason: str


@dataclass(slots=True)
class LinkStatus:
    """A replica's link to its primary."""

    state: LinkState = "connect"
    last_io: float = 0.0
    down_since: float | None = None  # None if the link is up, or has never been up
    read_offset: int = 0  # received, but not necessarily applied
    sync_total_bytes: int = -1  # -1: not announced yet; 0: diskless
    sync_read_bytes: int = 0
    error: str = ""  # why it is down
    stopped: bool = False  # the error is permanent, so there are no retries
    failover: Literal["", "accepted", "rejected"] = ""  # the answer to PSYNC FAILOVER
    address: str = ""
    local_address: str = ""
    primary_port: int = 0  # where to relay clients; 0: unknown
    relay_id: str = ""  # ties the relayed clients to this link, if the primary supports it
    json_rules: int = 0  # the primary's flags from protocol/json_rules
    input_bytes: int = 0
    rounds: int = 0
    dependent_rounds: int = 0
    error_replies: int = 0


@dataclass(slots=True)
class ReplicaStatus:
    """One of our replicas."""

    client: int
    ip: str
    port: int
    state: ReplicaState
    offset: int  # acknowledged
    lag_seconds: int
    pending_bytes: int
    acknowledges: bool  # not so after SYNC, or when it only wants the RDB
    is_synced: bool = False  # it has acknowledged an offset of the current history
    can_promise: bool = False  # its acknowledgements count for min-sync-replicas

    def has_reached(self, offset: int) -> bool:
        return self.is_synced and self.offset >= offset


@dataclass(slots=True)
class SyncStats:
    """The counters that CONFIG RESETSTAT clears."""

    full: int = 0
    partial_ok: int = 0
    partial_err: int = 0
    input_bytes: int = 0
    output_bytes: int = 0
    direct_bytes: int = 0  # the part of the output that no worker has relayed and counted
    limit_disconnections: int = 0


@dataclass(slots=True)
class Status:
    """The replicator's status. The defaults describe a server that has never replicated."""

    version: int = 0  # grows with every status of one process
    replid: str = field(default_factory=new_id)
    replid2: str = NO_ID
    offset: int = 0
    second_offset: int = -1
    database: int = 0
    has_backlog: bool = False
    backlog_bytes: int = 0
    good_replicas: int = 0
    acked_replicas: int = 0  # that have all writes so far; 0 unless the stream was drained
    fsynced_replicas: int = 0  # likewise, in their AOF
    crashes: int = 0  # the shard crashes that the history accounts for
    is_unused: bool = False
    is_flushed: bool = False  # only in the answer to Flush
    sends_snapshot: bool = False  # a diskless transfer, which outlasts the shards' part in it
    stall: Stall | None = None
    followers: int = 0  # backup followers, which are not among `replicas`
    follower_offset: int | None = None  # the lowest that one of them has acknowledged
    follower_seen_ms: int = 0  # Unix time of the first one's arrival
    backup_ms: int = 0  # Unix time up to which a follower has stored all writes
    replicas: list[ReplicaStatus] = field(default_factory=list)
    relays: list[str] = field(default_factory=list)  # relay IDs of the replicas that are alive
    heard_at: float = 0.0  # the last input from a primary, on links that have been stopped
    link: LinkStatus = field(default_factory=LinkStatus)
    stats: SyncStats = field(default_factory=SyncStats)

    def buffer_bytes(self, backlog_size: int) -> tuple[int, int]:
        """Return the replication buffer's allocated size as (backlog bytes, replica output bytes).

        While replicas are connected, memory beyond `backlog_size` counts as their output.
        """
        allocated = -(-self.backlog_bytes // BLOCK_BYTES) * BLOCK_BYTES
        excess = max(allocated - backlog_size, 0) if self.replicas or self.followers else 0
        return allocated - excess, excess

    def encode(self) -> dict[str, Any]:
        nested = {"link": _fields_of(self.link), "stats": _fields_of(self.stats)}
        return {**_fields_of(self), **nested, "replicas": list(map(_fields_of, self.replicas))}

    def snapshot(self) -> object:
        """Return a value that can be compared with an earlier one to detect a change of status.

        It also shows in-place changes of nested records, and is cheaper than `encode`.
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
