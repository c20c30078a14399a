"""Reads what INFO memory says about a cache, and holds the tools' one rule for what fits.

`undo` and `migrate` refuse only if the keys that cannot be evicted do not fit. Otherwise they say
how much the server will evict. Redis lacks most of these fields.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from actors.system.footprint import BASE_BYTES
from protocol.settings.eviction import NO_EVICTION, shrinkable_bytes


@dataclass(frozen=True, slots=True)
class Room:
    """What a server holds, and what it can hold. Sizes are in bytes."""

    policy: str  # noeviction if there is no maxmemory
    caches: list[int]
    protected: int
    cached: int
    maxmemory: int
    memory: int  # what the processes leave of the container or the machine
    capacity: int  # from which a cache would shrink

    @classmethod
    def of(cls, info: Mapping[str, str]) -> Room:
        maxmemory, used = int(info["maxmemory"]), counted_bytes(info)
        policy = info.get("eviction_policy") or info.get("maxmemory_policy", "")
        policy = policy if maxmemory else NO_EVICTION
        cached = int(info.get("mem_cached", used * policy.startswith("allkeys")))
        cached = 0 if policy == NO_EVICTION else min(cached, used)
        memory = (int(info.get("total_system_memory", 0)) or 1 << 62) - BASE_BYTES
        sizes = used - cached, cached, maxmemory, max(memory, 0), capacity_bytes(info)
        return cls(policy, cache_databases(info), *sizes)

    @property
    def limit(self) -> int:
        return min(self.maxmemory or self.memory, self.memory)

    @property
    def limit_name(self) -> str:
        return "maxmemory" if self.limit == self.maxmemory else "memory limit"

    @property
    def free(self) -> int:
        """The room for more keys that cannot be evicted. Negative if there are too many already."""
        return self.limit - self.protected

    def may_evict(self, database: int, *, has_ttl: bool) -> bool:
        if self.caches and database not in self.caches:
            return False
        return self.policy.startswith("allkeys") or (has_ttl and self.policy.startswith("volatile"))

    def is_cache(self, protected: int = 0, cached: int = 0) -> bool:
        """Return whether a shortage of memory would evict, after so much more of each kind."""
        total = self.protected + protected + self.cached + cached
        return shrinkable_bytes(total, self.cached + cached, bool(self.caches)) > 0

    def evicted(self, protected: int = 0, cached: int = 0) -> int:
        """Estimate how much the server will evict, if it gets so much more of each kind."""
        limit = self.capacity if self.is_cache(protected, cached) else self.maxmemory
        total = self.protected + protected + self.cached + cached
        return min(max(total - limit, 0), self.cached + cached)


def counted_bytes(info: Mapping[str, str]) -> int:
    return int(info.get("used_memory", 0)) - int(info.get("mem_not_counted_for_evict", 0))


def cache_databases(info: Mapping[str, str]) -> list[int]:
    return [int(number) for number in info.get("cache_databases", "").split()]


def capacity_bytes(info: Mapping[str, str]) -> int:
    """Return the size above which the server would evict: `maxmemory`, unless that does not fit."""
    return int(info.get("maxmemory_capacity") or info["maxmemory"])


def is_container_smaller(info: Mapping[str, str]) -> bool:
    """Return whether the server's memory limit would make it evict before `maxmemory` does."""
    return capacity_bytes(info) < int(info["maxmemory"])
