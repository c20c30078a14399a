"""Starts the servers for benchmarks that compare shardis with a Redis or Valkey module."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from bench.macro.servers import Server, start_redis, start_shardis


@contextmanager
def with_reference(
    name: str, release: str, module: str | None, shards: int = 0
) -> Iterator[dict[str, Server]]:
    """Start shardis and an optional second server to compare with, and yield them by name.

    The second server starts only if `module` is the path of a module for it to load. It runs
    `release`, such as "redis8", and is listed as `name`. `shards` is shardis's shard count, or 0
    for the default.
    """
    with ExitStack() as stack:
        servers = {"shardis": start_shardis(0, shards)}
        stack.callback(servers["shardis"].stop)
        if module:
            servers[name] = start_redis(release=release, options=("--loadmodule", module))
            stack.callback(servers[name].stop)
        yield servers
