"""The Replication section of INFO. Sentinel parses it, so names and order are Redis's."""

from __future__ import annotations

import time
from typing import Any

from actors.ipc.health import Health
from actors.ipc.vitals import REPLICATOR
from replication.status import STALL_SECONDS_MIN, LinkStatus, Stall, Status
from router.config import Config
from router.control.replication.role import Replication

Fields = list[tuple[str, Any]]


def replication_fields(
    config: Config, replication: Replication, status: Status, failover_state: str
) -> Fields:
    fields: Fields = [("role", "master" if replication.primary is None else "slave")]
    if replication.primary is not None:
        host, port = replication.primary
        fields += [
            ("master_host", _one_line(host)),
            ("master_port", port),
            *_link_fields(status),
            ("slave_priority", config["replica-priority"] if replication.is_electable else 0),
            ("slave_read_only", int(config["replica-read-only"])),
            ("replica_announced", int(config["replica-announced"])),
        ]
    fields.append(("connected_slaves", len(status.replicas)))
    if config["min-replicas-to-write"] and config["min-replicas-max-lag"]:
        fields.append(("min_slaves_good_slaves", status.good_replicas))
    for index, one in enumerate(status.replicas):
        progress = f"state={one.state},offset={one.offset},lag={one.lag_seconds}"
        fields.append((f"slave{index}", f"ip={one.ip},port={one.port},{progress}"))
    first_byte = status.offset - status.backlog_bytes + 1 if status.has_backlog else 0
    fields += [
        ("master_failover_state", failover_state),
        ("master_replid", status.replid),
        ("master_replid2", status.replid2),
        ("master_repl_offset", status.offset),
        ("second_repl_offset", status.second_offset),
        ("repl_backlog_active", int(status.has_backlog)),
        ("repl_backlog_size", config["repl-backlog-size"]),
        ("repl_backlog_first_byte_offset", first_byte),
        ("repl_backlog_histlen", status.backlog_bytes),
    ]
    if replication.damaged:
        fields += [("damaged", 1), ("damaged_reason", replication.damage.reason)]
    return fields


def health_fields(health: Health, status: Status) -> Fields:
    """These follow the replication fields, when they apply."""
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
    # Sentinel ranks replicas by offset, so one without a history must not show an old one.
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
