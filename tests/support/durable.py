"""Servers that write their data to a directory which outlives them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.servers import Configuration, Oracle, Server, Shardis

LOGGED = ("--appendonly", "yes")


class KeptOracle(Oracle):
    """redis-server on the files of a directory."""

    def __init__(self, directory: Path, *options: str) -> None:
        super().__init__()
        self.options = ("--dir", str(directory), *options)

    def command(self) -> list[str]:
        return [*super().command(), *self.options]


@contextmanager
def started(server: Server) -> Iterator[Server]:
    """A server until the end of the block, where it is killed with all its processes."""
    try:
        yield server.start()
    finally:
        server.kill()


def ours(directory: Path, *options: str, shards: int = 1, workers: int = 2) -> Shardis:
    """Our server on the files of a directory."""
    extra = ("--dir", str(directory), *options)
    return Shardis(Configuration(shards=shards, workers=workers, extra=extra))


def digest(server: Server) -> bytes:
    """DEBUG DIGEST: equal for equal data."""
    with server.client(timeout=60.0) as client:
        return client.call("DEBUG", "DIGEST")
