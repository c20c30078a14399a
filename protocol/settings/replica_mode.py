"""Derives the effective maxmemory, and whether to expect failovers, from the settings."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


def enforced_maxmemory(values: ConfigValues) -> int:
    """Return the maxmemory that triggers eviction and OOM errors, or 0 for no limit.

    By default a replica has no limit, and leaves eviction and OOM errors to its primary.
    """
    if values["replicaof"] and values["replica-ignore-maxmemory"]:
        return 0
    return int(values["maxmemory"])


def expects_failovers(settings: ConfigValues) -> bool:
    """Whether these settings ask for failovers that lose as few writes as possible."""
    wants_replicas = settings["min-replicas-to-write"] and settings["min-replicas-max-lag"]
    return bool(wants_replicas or settings["sentinel-group"])
