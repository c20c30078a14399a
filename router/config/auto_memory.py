"""Computes `maxmemory` from the container's limit, under `maxmemory-auto`."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from actors.system.container import memory_bytes
from actors.system.footprint import (
    ROUTER_BYTES,
    advised_for,
    advised_maxmemory,
    feature_bytes,
    is_plain_cache,
    overhead_bytes,
)
from router.config.sizing import affordable_cpus, default_shards, memory_to_afford
from router.config.values import Config

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

logger = logging.getLogger("shardis")


class TooLittleMemory(Exception):
    """The advice is 0, which would mean no limit."""


def is_automatic(config: Config, changes: ConfigValues | None = None) -> bool:
    """Return whether the server chooses `maxmemory` after `changes`. An explicit value wins."""
    changes = changes or {}
    is_on = changes.get("maxmemory-auto", config["maxmemory-auto"])
    return bool(is_on and not changes.get("maxmemory", config.requested("maxmemory")))


def automatic_maxmemory(values: ConfigValues, limit: int, *, may_split: bool) -> int:
    """Return the advice for `limit` bytes of memory. Raises TooLittleMemory.

    With `may_split`, it leaves room for all the shards that `shards auto` may choose, so that a
    split evicts nothing. But a higher limit never gives less: where it first affords another shard,
    the advice stays level until there is room for that shard too. A plain cache needs none.
    """
    # A replica evicts nothing, so its value must be the one that applies once it is promoted.
    values = {**values, "replicaof": ""}
    workers, features = values["io-workers"], feature_bytes(values)
    advice, most = 0, affordable_cpus(limit) if may_split else 1
    for cpus in range(1, most + 1):
        memory = limit if cpus == most else min(memory_to_afford(cpus + 1), limit)
        counts = workers, max(values["shards"], default_shards(cpus=cpus)), features
        advice = max(advice, advised_maxmemory(memory, *counts))
    if is_plain_cache(values):
        advice = advised_for(limit, values)
    if not advice:
        raise TooLittleMemory(
            f"maxmemory-auto leaves no room for data in {limit >> 20} MB, because the server can "
            f"need {overhead_bytes(*counts) >> 20} MB beside it. Provide more memory, use fewer "
            "io-workers and shards or a smaller repl-backlog-size, or set maxmemory yourself"
        )
    return advice


def lent_bytes(config: Config, used: int) -> int:
    """Return how much of its `used` bytes a plain cache gives back for a resize or an upgrade.

    That is the room that other servers keep free for those, and enough for a second router, which
    a small container lacks. A `maxmemory` above the advice does not count, since such a cache has
    to shrink even without them.
    """
    if not is_plain_cache(values := config.values) or values["replicaof"]:
        return 0
    limit, maxmemory = memory_bytes(), values["maxmemory"]
    if maxmemory > advised_for(limit, {**values, "io-workers": 1, "shards": 1}):
        return 0
    counts = values["io-workers"], max(values["shards"], default_shards())
    kept = advised_maxmemory(limit, *counts, feature_bytes(values) + ROUTER_BYTES)
    return int(min(max(maxmemory - kept, 0), used))


def log_automatic_maxmemory(size: int, limit: int, *, is_limited: bool) -> None:
    logger.info("maxmemory is %d MB of %d MB", size >> 20, limit >> 20)
    if not is_limited:
        logger.warning(
            "maxmemory-auto found no memory limit, so it takes the whole machine. If the server "
            "shares it, or its platform hides the limit, set memory-limit"
        )
