"""Works out from the replication settings whether maxmemory and write fencing apply.

By default, a replica ignores maxmemory. Fencing means that a primary pauses writes while one of its
processes is stalled. The stall could trigger a failover, which would lose those writes.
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
    """Return whether a primary with these settings should pause writes while it is stalled.

    A stall can trigger a failover, which would discard those writes. This protection is on if
    sentinel-group is set, or if both min-replicas-to-write and min-replicas-max-lag are.
    """
    wants_replicas = settings["min-replicas-to-write"] and settings["min-replicas-max-lag"]
    return bool(wants_replicas or settings["sentinel-group"])
