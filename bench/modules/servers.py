"""The servers that a module's benchmark compares."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from bench.macro.servers import Server, start_redis, start_shardis


@contextmanager
def with_reference(
    name: str, release: str, module: str | None, shards: int = 0
) -> Iterator[dict[str, Server]]:
    """shardis (0 shards: the default) and, given a module's path, a release that loads it."""
    with ExitStack() as stack:
        servers = {"shardis": start_shardis(0, shards)}
        stack.callback(servers["shardis"].stop)
        if module:
            servers[name] = start_redis(release=release, options=("--loadmodule", module))
            stack.callback(servers[name].stop)
        yield servers
