"""Models the memory and disk space that a server needs beside its data.

Slot moves, new processes, upgrades, conversions at startup and the advised `maxmemory` all take
their figures from here. container.py and disk_space.py measure what is available.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

BASE_BYTES: Final = 64 << 20
"""The anonymous memory of the router, one worker and one shard, once they have served traffic.

tests/integration/test_footprint.py measures it. The kernel can reclaim their file pages.
"""
BURST_BYTES: Final = 36 << 20
"""Room for bursts and live upgrades. A small container gives it to the keys: see `burst_bytes`."""
SMALL_BYTES: Final = 256 << 20
PROCESS_BYTES: Final = 20 << 20
"""A further worker or shard, or the replicator."""
ROUTER_BYTES: Final = 48 << 20
DASHBOARD_BYTES: Final = 25 << 20
SAVE_BYTES: Final = 32 << 20
"""The most that one shard holds in copies of the keys that change while it writes a snapshot."""
DATA_SHARE_MAX: Final = 0.8
"""The share of the remaining memory for data. The rest is for clients and fragmentation."""
CLIENT_BYTES_MIN: Final = 33 << 20
"""What a plain cache leaves at least. A crowd of writers fills its sockets before it evicts."""
DEFAULT_BACKLOG_BYTES: Final = 1 << 20
AOF_PREALLOCATED_BYTES: Final = 8 << 20
SPARE_DISK_BYTES_MAX: Final = 64 << 20
"""The disk space that merging snapshots leaves free for the AOF and the server log."""


def resident(data: int) -> int:
    """Return the resident memory that `data` bytes of keys may take."""
    return int(data / DATA_SHARE_MAX)


def save_bytes(changed: int, shards: int) -> int:
    """Return the memory of a snapshot during which `changed` bytes of keys are modified."""
    return min(changed, shards * SAVE_BYTES)


def feature_bytes(settings: ConfigValues) -> int:
    """Return the memory of the dashboard and of replication, as far as `settings` suggest them."""
    backlog = int(settings.get("repl-backlog-size", 0))
    has_peers = settings.get("sentinel-group") or settings.get("replicaof")
    replication = PROCESS_BYTES + backlog if has_peers or backlog > DEFAULT_BACKLOG_BYTES else 0
    return replication + DASHBOARD_BYTES * bool(int(settings.get("dashboard-port", 0)))


def process_bytes(children: int) -> int:
    """Return the memory of the router and `children` other processes, without data."""
    return BASE_BYTES + max(children - 2, 0) * PROCESS_BYTES


def burst_bytes(available: int) -> int:
    """Return the room for bursts: none in SMALL_BYTES, growing to BURST_BYTES in twice that."""
    return BURST_BYTES * min(max(available - SMALL_BYTES, 0), SMALL_BYTES) // SMALL_BYTES


def overhead_bytes(workers: int, shards: int, features: int = 0) -> int:
    """Return the memory that a server needs apart from its data, with a save."""
    return process_bytes(workers + shards) + shards * SAVE_BYTES + features


def room_to_grow(unused: int, spare: int, needed: int, earlier: int = 0) -> int:
    """Return how much of `spare` a change must leave for the data to fill `unused` maxmemory.

    The change takes `needed` bytes for good, and has taken `earlier` already. If maxmemory is out
    of reach even without it, it may still use the share of free memory that is not meant for data.
    """
    is_small = needed + earlier <= (spare + earlier) * (1 - DATA_SHARE_MAX)
    return 0 if unused > spare and is_small else max(unused, 0)


def upgrade_bytes(used: int, shards: int) -> int:
    """Return the free memory that a live upgrade needs, for a second router and a save."""
    return ROUTER_BYTES + save_bytes(used, shards)


def advised_maxmemory(available: int, workers: int, shards: int, features: int = 0) -> int:
    """Return the highest safe `maxmemory` for data that must stay, in whole MiB. It can be 0."""
    overhead = overhead_bytes(workers, shards, features) + burst_bytes(available)
    return _data_share(available - overhead)


def is_plain_cache(settings: ConfigValues) -> bool:
    """Return whether any key may go when memory is short. A group's member may be a replica."""
    is_protected = _is_on(settings.get("memory-protection", True))
    evicts_all = settings.get("maxmemory-policy", "").startswith("allkeys")
    return evicts_all and is_protected and not settings.get("sentinel-group")


def advised_for(available: int, settings: ConfigValues) -> int:
    """Return the advice. A plain cache can shrink, so it needs no room for a snapshot."""
    workers, shards, features = _counts(settings)
    usual = advised_maxmemory(available, workers, shards, features)
    if not is_plain_cache(settings):
        return usual
    rewrites = shards * SAVE_BYTES * _is_on(settings.get("appendonly", False))
    room = available - process_bytes(workers + shards) - features - burst_bytes(available)
    return max(min(_data_share(room - rewrites), (room - CLIENT_BYTES_MIN) >> 20 << 20), usual)


def maxmemory_advice(available: int, settings: ConfigValues) -> str:
    if advised := advised_for(available, settings):
        return f"Set maxmemory to at most {advised >> 20}mb."
    workers, shards, features = _counts(settings)
    fewer = ", or use fewer io-workers and shards" * (workers + shards > 2)
    needed = overhead_bytes(workers, shards, features) >> 20
    return f"Provide more memory{fewer}: the server can need {needed} MB beside its data."


def _is_on(value: bool | str) -> bool:
    """shardctl passes the text of CONFIG GET."""
    return value in (True, "yes")


def _counts(settings: ConfigValues) -> tuple[int, int, int]:
    return settings["io-workers"], settings["shards"], feature_bytes(settings)


def _data_share(room: int) -> int:
    return int(max(room, 0) * DATA_SHARE_MAX) >> 20 << 20


def aof_disk_bytes(data: int, moved: int, shards: int) -> int:
    """Return the disk space to store `moved` bytes of keys again, and then rewrite the AOF."""
    return moved + data + shards * AOF_PREALLOCATED_BYTES


def snapshot_disk_bytes(size: int, replaced: int = 0) -> int:
    """Return the disk space for a second copy of a snapshot, and then for the next snapshot.

    The copy replaces a file of `replaced` bytes.
    """
    return size + max(size - replaced, 0) + min(size, SPARE_DISK_BYTES_MAX)
