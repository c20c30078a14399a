"""Derives the eviction policy in effect from `maxmemory-policy` and `cache-databases`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

NO_EVICTION: Final = "noeviction"
REDIS_POLICIES: Final = (
    *("volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"),
    *("allkeys-lru", "allkeys-lfu", "allkeys-random", NO_EVICTION),
)
OWN_POLICIES: Final = ("volatile-density", "allkeys-density", "volatile-lrm", "allkeys-lrm")
"""Those that Redis 7.2 lacks."""
CACHE_CAUSES: Final = {
    "maxmemory": "maxmemory leaves too little of the memory limit for everything else",
    "overhead": "fragmentation and other overhead take more memory than usual",
    "snapshots": "a snapshot needs the memory",
    "scripts": "a script needs the memory",
    "index_builds": "an index build needs the memory",
    "slot_moves": "a slot migration needs the memory",
}
"""Why a cache runs below `maxmemory`, by the value of `maxmemory_reduced_for` in INFO."""


def eviction_policy(values: ConfigValues) -> str:
    """Return the policy by which keys are evicted, from all databases or from the caches."""
    caches: str = values.get("cache-databases", "")
    return caches.partition(" ")[0] or str(values["maxmemory-policy"])


def shrinkable_bytes(keys: int, evictable: int, has_cache_databases: bool) -> int:
    """Return how much of the keys' memory a shortage may evict before they reach `maxmemory`.

    Only a cache shrinks. Less than a tenth is likely to be sessions, and would free too little.
    """
    return evictable if has_cache_databases or 10 * evictable > keys else 0


def cache_databases(values: ConfigValues) -> list[int]:
    """Return the only databases that keys are evicted from, or [] if there is no such list."""
    return [int(word) for word in values.get("cache-databases", "").split()[1:]]


def may_evict(values: ConfigValues, database: int, has_ttl: bool) -> bool:
    """Return whether the policy covers a key, whatever `maxmemory` is now."""
    policy, caches = eviction_policy(values), cache_databases(values)
    is_covered = policy.startswith("allkeys") or (has_ttl and policy != NO_EVICTION)
    return is_covered and (not caches or database in caches)
