"""Works out from the replication settings whether maxmemory and write fencing apply.

By default, a replica ignores maxmemory. Fencing means that a primary pauses the writes that a
failover could discard.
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
    """Return whether the server is configured to pause writes that a failover could discard.

    That requires either sentinel-group, or both min-replicas-to-write and min-replicas-max-lag.
    """
    wants_replicas = settings["min-replicas-to-write"] and settings["min-replicas-max-lag"]
    return bool(wants_replicas or settings["sentinel-group"])
