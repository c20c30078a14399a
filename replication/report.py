"""Formats ROLE and INFO's Replication section. Sentinel parses them, so the format is Redis's."""

from __future__ import annotations

import time
from typing import Any, NamedTuple

from actors.ipc.health import Health
from actors.ipc.vitals import REPLICATOR
from protocol.reply import Reply
from replication.status import STALL_SECONDS_MIN, LinkStatus, Stall, Status

Fields = list[tuple[str, Any]]


class RoleState(NamedTuple):
    """The router's view of the replication role, which it publishes to the workers."""

    primary: tuple[str, int] | None
    priority: int
    is_read_only: bool
    is_announced: bool
    counts_good_replicas: bool
    backlog_size: int
    failover_state: str
    damage: str  # why the dataset is incomplete, or "" if it is intact
    is_confirmed: bool  # every process accepts or refuses commands according to this state
    is_settled: bool  # the last change of role has taken effect
    shards_respond: bool
    has_replicator: bool
    replicator: int  # the replicator's epoch (the number of its run); 0 unless it is ready
    is_replicator_stuck: bool
    lost_replicas: str  # addresses of replicas that went offline, separated by spaces
    group_size: int  # the number of sentinel-servers
    serves_stale_data: bool
    sentinel_state: str  # "" without sentinel-group
    member_fields: list[tuple[str, str]]  # INFO fields on sentinel-group and min-sync-replicas
    status: Status  # the replicator's latest report

    def encode(self) -> list[Any]:
        return [*self[:-1], self.status.encode()]

    @classmethod
    def decode(cls, fields: list[Any]) -> RoleState:
        return cls._make([*fields[:-1], Status.decode(fields[-1])])


def role_reply(state: RoleState, status: Status) -> bytes:
    """Build the reply to ROLE. O(replicas)"""
    reply = Reply(2)
    if state.primary is not None:
        host, port = state.primary
        reply.array(5)
        reply.bulk(b"slave")
        reply.bulk(host.encode("utf-8", "surrogateescape"))
        reply.integer(port)
        reply.bulk(status.link.state.encode())
        reply.integer(status.offset if status.link.state == "connected" else -1)
        return reply.take()
    online = [replica for replica in status.replicas if replica.state == "online"]
    reply.array(3)
    reply.bulk(b"master")
    reply.integer(status.offset)
    reply.array(len(online))
    for replica in online:
        reply.bulks([str(value).encode() for value in (replica.ip, replica.port, replica.offset)])
    return reply.take()


def replication_fields(state: RoleState, status: Status, health: Health) -> Fields:
    fields: Fields = [("role", "master" if state.primary is None else "slave")]
    if state.primary is not None:
        host, port = state.primary
        fields += [
            ("master_host", _one_line(host)),
            ("master_port", port),
            *_link_fields(status),
            ("slave_priority", state.priority),
            ("slave_read_only", int(state.is_read_only)),
            ("replica_announced", int(state.is_announced)),
        ]
    fields.append(("connected_slaves", len(status.replicas)))
    if state.counts_good_replicas:
        fields.append(("min_slaves_good_slaves", status.good_replicas))
    for index, one in enumerate(status.replicas):
        progress = f"state={one.state},offset={one.offset},lag={one.lag_seconds}"
        fields.append((f"slave{index}", f"ip={one.ip},port={one.port},{progress}"))
    first_byte = status.offset - status.backlog_bytes + 1 if status.has_backlog else 0
    fields += [
        ("master_failover_state", state.failover_state),
        ("master_replid", status.replid),
        ("master_replid2", status.replid2),
        ("master_repl_offset", status.offset),
        ("second_repl_offset", status.second_offset),
        ("repl_backlog_active", int(status.has_backlog)),
        ("repl_backlog_size", state.backlog_size),
        ("repl_backlog_first_byte_offset", first_byte),
        ("repl_backlog_histlen", status.backlog_bytes),
    ]
    if state.sentinel_state:
        fields.append(("sentinel_state", state.sentinel_state))
    fields += [(name, _one_line(value)) for name, value in state.member_fields]
    if status.followers or (status.follower_seen_ms and state.primary is None):
        # With nothing to restore, the age is how long a follower has had to store something.
        age = max(int(time.time() - (status.backup_ms or status.follower_seen_ms) / 1000), 0)
        fields += [("backup_followers", status.followers), ("backup_age_seconds", age)]
        fields.append(("backup_restorable", int(status.backup_ms > 0)))
    if state.lost_replicas:
        fields.append(("lost_replicas", _one_line(state.lost_replicas)))
    missing = state.group_size - 1 - len({(r.ip, r.port) for r in status.replicas if r.port})
    if state.primary is None and missing > 0:
        fields.append(("missing_replicas", missing))
    if state.primary and status.link.state != "connected" and not state.serves_stale_data:
        fields.append(("refuses_stale_reads", 1))
    if state.damage:
        fields += [("damaged", 1), ("damaged_reason", state.damage)]
    return fields + _health_fields(health, status)


def _health_fields(health: Health, status: Status) -> Fields:
    fields: Fields = []
    if fault := health.fault:
        fields += [("stuck", 1), ("stuck_reason", fault)]
    stall, silent_seconds = status.stall, health.vitals.silent_ms(REPLICATOR) // 1000
    if health.vitals.is_running(REPLICATOR) and silent_seconds >= STALL_SECONDS_MIN:
        stall = Stall(silent_seconds, "the replicator is not responding")
    if stall is not None:
        fields += [("stalled_seconds", stall.seconds), ("stalled_reason", _one_line(stall.reason))]
    return fields


def _link_fields(status: Status) -> Fields:
    link = status.link
    is_up = link.state == "connected"
    # Sentinel ranks replicas by offset, so one without a backlog must not show a stale offset.
    offset = status.offset if status.has_backlog else 0
    fields: Fields = [
        ("master_link_status", "up" if is_up else "down"),
        ("master_last_io_seconds_ago", _seconds_since(link.last_io if is_up else None)),
        ("master_sync_in_progress", int(link.state == "sync")),
        ("slave_read_repl_offset", max(link.read_offset, offset) if is_up else offset),
        ("slave_repl_offset", offset),
    ]
    if link.state == "sync":
        fields += _sync_fields(link)
    if not is_up:
        fields.append(("master_link_down_since_seconds", _seconds_since(link.down_since)))
        if link.error:
            fields.append(("master_link_error", _one_line(link.error)))
        if link.stopped:
            fields.append(("master_link_stopped", 1))
    return fields


def _sync_fields(link: LinkStatus) -> Fields:
    total, read = link.sync_total_bytes, link.sync_read_bytes
    return [
        ("master_sync_total_bytes", total),
        ("master_sync_read_bytes", read),
        ("master_sync_left_bytes", total - read),
        ("master_sync_perc", f"{100 * read / total if total > 0 else 0:.2f}"),
        ("master_sync_last_io_seconds_ago", _seconds_since(link.last_io)),
    ]


def _seconds_since(moment: float | None) -> int:
    return -1 if moment is None else int(time.monotonic() - moment)


def _one_line(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)
