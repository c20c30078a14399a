"""Describes a group member's sentinels, and whether they could replace the primary."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from shardctl.common.escaping import printable
from shardctl.common.status import with_prefix


def group_of(info: Mapping[str, str]) -> dict[str, Any] | None:
    """Return the group's part of the replication panel, or None outside a group."""
    if "sentinel_state" not in info:
        return None
    sentinels = []
    for line in with_prefix(info, "group_sentinel").values():
        address, _, state = printable(line).removeprefix("address=").partition(",state=")
        sentinels.append({"address": address, "state": state})
    return {
        "readiness": printable(info.get("failover_readiness", "unknown")),
        "reason": printable(info.get("failover_readiness_reason", "")),
        "sentinels": sentinels,
    }
