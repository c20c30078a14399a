"""Advises a `maxmemory` that leaves room for everything that the limit does not count."""

from __future__ import annotations

from typing import Final

BASE_BYTES: Final = 100 << 20
"""The router, one worker and one shard, without data."""
PROCESS_BYTES: Final = 20 << 20
ROUTER_BYTES: Final = 64 << 20
DASHBOARD_BYTES: Final = 25 << 20
SAVE_BYTES: Final = 32 << 20
"""The copies that one shard holds while it writes a snapshot."""
DATA_SHARE_MAX: Final = 0.8
"""The share of the remaining memory for data. The rest is for clients and fragmentation."""


def overhead_bytes(workers: int, shards: int) -> int:
    """Return the memory that a server needs apart from its data, with the dashboard and a save."""
    further = max(workers + shards - 2, 0)
    return BASE_BYTES + further * PROCESS_BYTES + DASHBOARD_BYTES + shards * SAVE_BYTES


def upgrade_bytes(used: int, shards: int) -> int:
    """Return the free memory that a live upgrade needs, for a second router and a save."""
    return ROUTER_BYTES + min(used, shards * SAVE_BYTES)


def advised_maxmemory(available: int, workers: int, shards: int) -> int:
    """Return the highest safe `maxmemory` in whole MiB, given `available` bytes. It can be 0."""
    room = max(available - overhead_bytes(workers, shards), 0)
    return int(room * DATA_SHARE_MAX) >> 20 << 20


def maxmemory_advice(available: int, workers: int, shards: int) -> str:
    if advised := advised_maxmemory(available, workers, shards):
        return f"Set maxmemory to at most {advised >> 20}mb."
    fewer = ", or use fewer io-workers and shards" * (workers + shards > 2)
    needed = overhead_bytes(workers, shards) >> 20
    return f"Provide more memory{fewer}: the server can need {needed} MB beside its data."
