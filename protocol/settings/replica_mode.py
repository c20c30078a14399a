"""Derives two things from the replication settings: the effective maxmemory, and fencing.

Fencing means that a primary pauses writes while one of its processes is stalled. The stall could
trigger a failover, which would lose those writes.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def enforced_maxmemory(values: Mapping[str, Any]) -> int:
    """Return the maxmemory that triggers eviction and OOM errors, or 0 for no limit.

    By default a replica has no limit, and leaves eviction and OOM errors to its primary.
    """
    if values["replicaof"] and values["replica-ignore-maxmemory"]:
        return 0
    return int(values["maxmemory"])


def has_fence(settings: Mapping[str, Any]) -> bool:
    """Whether these settings make a primary pause writes while one of its processes is stalled.

    This avoids acknowledging writes that would be lost if the stall triggers a failover.
    """
    wants_replicas = settings["min-replicas-to-write"] and settings["min-replicas-max-lag"]
    return bool(wants_replicas or settings["sentinel-group"])
