"""Parses the replication state from the INFO of a shardis, Redis or Valkey server."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

LAG_SECONDS_HIGH: Final = 10
LAG_BYTES_HIGH: Final = 16 << 20

STUCK: Final = "STUCK "
"""The prefix of the error reply that even INFO gets while the router is unresponsive."""

LinkState = Literal["up", "syncing", "down", "stopped"]


@dataclass(frozen=True, slots=True)
class Link:
    """A replica's connection to its primary. A field is None if its value is unknown."""

    host: str
    port: int
    state: LinkState  # "stopped": the replica has given up reconnecting
    error: str
    lag_bytes: int | None  # received but not yet applied
    last_io_seconds: int | None
    down_seconds: int | None
    sync_read_bytes: int | None
    sync_total_bytes: int | None  # None in a diskless sync, which does not announce its size


@dataclass(frozen=True, slots=True)
class Replica:
    """A replica as its primary sees it. The lag is None during a full sync."""

    host: str
    port: int
    state: str  # wait_bgsave, send_bulk or online
    offset: int
    lag_bytes: int | None  # not yet acknowledged
    lag_seconds: int | None  # since the last acknowledgement


@dataclass(frozen=True, slots=True)
class Replication:
    role: Literal["primary", "replica"] = "primary"
    id: str = ""
    offset: int = 0
    link: Link | None = None
    replicas: list[Replica] = field(default_factory=list)
    damaged: str = ""  # why the server refuses to serve its data
    stuck: str = ""  # why the server temporarily refuses PING and writes
    stalled: str = ""  # why the replication stream is not advancing
    stalled_seconds: int = 0
    backup_age_seconds: int | None = None  # None if the server knows of no continuous backup

    @property
    def lag_bytes(self) -> int | None:
        """The largest replication lag in bytes, or None if no lag is known.

        This covers both the server's lag behind its primary, and each replica's lag behind the
        server.
        """
        lags = [one.lag_bytes for one in (self.link, *self.replicas) if one is not None]
        return max((lag for lag in lags if lag is not None), default=None)


def address(peer: Link | Replica) -> str:
    return f"[{peer.host}]:{peer.port}" if ":" in peer.host else f"{peer.host}:{peer.port}"


def replication_from(info: Mapping[str, str]) -> Replication:
    offset = _count(info, "master_repl_offset") or 0
    link = _link(info) if info.get("role") == "slave" else None
    return Replication(
        role="replica" if link else "primary",
        id=info.get("master_replid", ""),
        offset=offset,
        link=link,
        replicas=[
            _replica(line, offset)
            for name, line in info.items()
            if name.startswith("slave") and name.removeprefix("slave").isdecimal()
        ],
        damaged=info.get("damaged_reason", ""),
        stuck=info.get("stuck_reason", ""),
        stalled=info.get("stalled_reason", ""),
        stalled_seconds=_count(info, "stalled_seconds") or 0,
        backup_age_seconds=_count(info, "backup_age_seconds"),
    )


def _link(info: Mapping[str, str]) -> Link:
    state: LinkState = "down"
    if info.get("master_link_status") == "up":
        state = "up"
    elif info.get("master_link_stopped") == "1":
        state = "stopped"
    elif info.get("master_sync_in_progress") == "1":
        state = "syncing"
    read, applied = _count(info, "slave_read_repl_offset"), _count(info, "slave_repl_offset")
    return Link(
        host=info.get("master_host", ""),
        port=_count(info, "master_port") or 0,
        state=state,
        error=info.get("master_link_error", ""),
        lag_bytes=max((read or 0) - (applied or 0), 0) if state == "up" else None,
        last_io_seconds=_count(info, "master_last_io_seconds_ago"),
        down_seconds=_count(info, "master_link_down_since_seconds"),
        sync_read_bytes=_count(info, "master_sync_read_bytes"),
        sync_total_bytes=_count(info, "master_sync_total_bytes") or None,
    )


def _replica(line: str, primary_offset: int) -> Replica:
    fields = dict(item.partition("=")[::2] for item in line.split(","))
    state, offset = fields.get("state", ""), _count(fields, "offset") or 0
    # A replica is "online" at offset 0 while it loads the RDB.
    has_acknowledged = state == "online" and (offset > 0 or primary_offset == 0)
    return Replica(
        host=fields.get("ip", ""),
        port=_count(fields, "port") or 0,
        state=state,
        offset=offset,
        lag_bytes=max(primary_offset - offset, 0) if has_acknowledged else None,
        lag_seconds=_count(fields, "lag") if state == "online" else None,
    )


def _count(fields: Mapping[str, str], name: str) -> int | None:
    """Return a field as an integer, or None if it is missing or negative."""
    text = fields.get(name, "")
    return int(text) if text.isdecimal() else None
