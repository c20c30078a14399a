"""Reads what INFO memory says about a cache. Redis and older servers lack these fields."""

from __future__ import annotations

from collections.abc import Mapping


def cache_databases(info: Mapping[str, str]) -> list[int]:
    return [int(number) for number in info.get("cache_databases", "").split()]


def cache_bytes(info: Mapping[str, str]) -> int:
    """Return the memory that the server's operator has declared free to evict."""
    return int(info["mem_cached"]) if cache_databases(info) else 0


def capacity_bytes(info: Mapping[str, str]) -> int:
    """Return the size above which the server would evict: `maxmemory`, unless that does not fit."""
    return int(info.get("maxmemory_capacity") or info["maxmemory"])


def is_container_smaller(info: Mapping[str, str]) -> bool:
    """Return whether the server's memory limit would make it evict before `maxmemory` does."""
    return capacity_bytes(info) < int(info["maxmemory"])
