"""Computes `maxmemory` from the container's limit, under `maxmemory-auto`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from actors.system.footprint import advised_maxmemory, overhead_bytes, replication_bytes
from router.config.sizing import default_shards
from router.config.values import Config


class TooLittleMemory(Exception):
    """The advice is 0, which would mean no limit."""


def is_automatic(config: Config, changes: Mapping[str, Any] | None = None) -> bool:
    """Return whether the server chooses `maxmemory` after `changes`. An explicit value wins."""
    changes = changes or {}
    is_on = changes.get("maxmemory-auto", config["maxmemory-auto"])
    return bool(is_on and not changes.get("maxmemory", config.requested("maxmemory")))


def automatic_maxmemory(values: Mapping[str, Any], limit: int, *, may_split: bool) -> int:
    """Return the advice for `limit` bytes of memory. Raises TooLittleMemory.

    With `may_split`, it leaves room for all the shards that `shards auto` may choose, so that a
    split evicts nothing.
    """
    shards = max(values["shards"], default_shards() if may_split else 0)
    # A replica evicts nothing, so its value must be the one that applies once it is promoted.
    counts = values["io-workers"], shards, replication_bytes({**values, "replicaof": None})
    if not (advice := advised_maxmemory(limit, *counts)):
        raise TooLittleMemory(
            f"maxmemory-auto leaves no room for data in {limit >> 20} MB, because the server can "
            f"need {overhead_bytes(*counts) >> 20} MB beside it. Provide more memory, use fewer "
            "io-workers and shards or a smaller repl-backlog-size, or set maxmemory yourself"
        )
    return advice
