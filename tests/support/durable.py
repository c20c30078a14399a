"""Servers whose data directory outlives them, so that a test can restart on the same files."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.servers import Configuration, Oracle, Server, Shardis

LOGGED = ("--appendonly", "yes")


class KeptOracle(Oracle):
    """A redis-server that keeps its data in the given directory."""

    def __init__(self, directory: Path, *options: str) -> None:
        super().__init__()
        self.options = ("--dir", str(directory), *options)

    def command(self) -> list[str]:
        return [*super().command(), *self.options]


@contextmanager
def started(server: Server) -> Iterator[Server]:
    """Start a server, and kill all its processes at the end of the block."""
    try:
        yield server.start()
    finally:
        server.kill()


def ours(directory: Path, *options: str, shards: int = 1, workers: int = 2) -> Shardis:
    """Return a shardis server, not yet started, that keeps its data in `directory`."""
    extra = ("--dir", str(directory), *options)
    return Shardis(Configuration(shards=shards, workers=workers, extra=extra))


def digest(server: Server) -> bytes:
    """Return the reply to DEBUG DIGEST, which is equal for equal data."""
    with server.client(timeout=60.0) as client:
        return client.call("DEBUG", "DIGEST")
