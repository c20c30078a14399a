"""Applies the rule for what fits (shardctl/common/caches.py) before a migration copies anything."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, cast

from actors.system import footprint
from shardctl.common.caches import Room
from shardctl.common.render import human
from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.migrate.budget import MORE_MEMORY, measure
from shardctl.migrate.compression import data_bytes, estimate_gain
from shardctl.migrate.servers import Server
from shardctl.migrate.settings import COMPRESSION

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

SAMPLED_KEYS: Final = 1000
SYNC_BYTES: Final = footprint.PROCESS_BYTES + (16 << 20)
"""What a syncing replica takes beyond the smallest server: its replicator and its buffers."""


def findings(
    sources: Sequence[Server],
    target: Server,
    copied: Mapping[str, str],
    *,
    is_scan: bool,
    force: bool,
    is_final: bool,
) -> Iterator[Finding]:
    """`copied` has the settings that the target will get. `is_final`: no copy will be measured.

    The sizes are the source's, and can be several times the target's. So they stop a migration
    only if the attempt could get the target killed.
    """
    room = _empty_room(target, copied)
    own = target.optional("CONFIG", "GET", COMPRESSION) or ["no"]
    compresses = copied.get(COMPRESSION, own[-1]) == "yes"
    sizes = [_data_bytes(source, compresses=compresses) for source in sources]
    used, cached = sum(sizes), 0
    peak_max = used if is_scan else max(room.memory - SYNC_BYTES, 0)
    if used <= min(room.limit, room.capacity or room.limit, peak_max):
        return
    for source, size in zip(sources, sizes, strict=True):
        cached += int(size * _evictable_share(source, room))
    if used - cached > room.free:
        problem = (
            f"The source has {human(used - cached)} that the target cannot evict, but the "
            f"target's {room.limit_name} leaves {human(room.free)}."
        )
    elif used > peak_max:
        problem = (
            f"The source has {human(used)}, but the target's memory limit leaves "
            f"{human(peak_max)} during a sync, which evicts nothing, unlike --mode scan."
        )
    else:
        if evicted := room.evicted(used - cached, cached):
            what = f"The target will evict about {human(evicted)} of the source's {human(used)}."
            yield risk(what, "To keep all keys, give the target more memory.")
        return
    advice = f"{MORE_MEMORY} The keys may take less there"
    if not force and used > peak_max:
        yield wrong(problem, f"{advice}; --force tries anyway.")
    else:
        grade = wrong if is_final and not force else risk
        yield grade(problem, f"{advice}, which a migration measures before the cutover.")


def _empty_room(target: Server, copied: Mapping[str, str]) -> Room:
    """Return the target's room once the migration has replaced its data and its settings."""
    info = target.info("memory") | {"used_memory": "0", "mem_not_counted_for_evict": "0"}
    names = "maxmemory", "maxmemory-auto", "maxmemory-policy", "cache-databases"
    if not copied.keys() & names:
        return Room.of(info)
    settings = target.settings(*names, "appendonly") | dict(copied)
    policy, _, caches = settings["cache-databases"].partition(" ")
    memory = int(info["total_system_memory"])
    if info["maxmemory_auto"] == "1" or copied.get("maxmemory-auto") == "yes":
        counts = {name: int(one) for name, one in target.settings("io-workers", "shards").items()}
        sizing = cast("ConfigValues", {**settings, **counts})
        settings["maxmemory"] = str(footprint.advised_for(memory, sizing))
    capacity = min(int(settings["maxmemory"]), max(memory - footprint.BASE_BYTES, 1))
    info |= {"maxmemory": settings["maxmemory"], "maxmemory_capacity": str(capacity)}
    info |= {"eviction_policy": policy or settings["maxmemory-policy"], "cache_databases": caches}
    return Room.of(info)


def _data_bytes(source: Server, *, compresses: bool) -> int:
    """Estimate the source's data on a target that `compresses` strings, or does not."""
    if compresses and (gain := estimate_gain(source.target)):
        return gain.compressed_bytes
    info = source.optional_info("memory")
    saved = int(info.get("compressed_strings_plain_bytes", 0))
    return data_bytes(info) + saved - int(info.get("compressed_strings_stored_bytes", 0))


def _evictable_share(source: Server, room: Room) -> float:
    """Estimate from a sample of each database which share of the bytes the target may evict."""
    evictable = total = 0.0
    for database, count in source.key_counts().items():
        source.select(database)
        _, keys = source.optional("SCAN", "0", "COUNT", str(SAMPLED_KEYS)) or ("0", [])
        ttls = source.call_all([("PTTL", key) for key in keys])
        sizes = measure(source, keys, samples=5)
        for key, ttl in zip(keys, ttls, strict=True):
            size = (sizes[key] or 1) * count / len(keys)
            total += size
            evictable += size * room.may_evict(database, has_ttl=ttl != -1)
    return evictable / total if total else float(room.policy != "noeviction")
