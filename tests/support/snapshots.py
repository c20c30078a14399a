"""Snapshots and loads of a keyspace in memory, and what tells whether two keyspaces are alike."""

from __future__ import annotations

from persistence.rdb.loader import RdbLoader
from persistence.snapshot.snapshot import Snapshot
from shards.keyspace.keyspace import Keyspace
from tests.support.shard import START_MS, Shard


def save(keyspace: Keyspace, **options: object) -> bytes:
    """An RDB file of all that is there now."""
    pieces: list[bytes] = []
    snapshot = Snapshot(keyspace, pieces.append, **options)  # type: ignore[arg-type]
    assert snapshot.step(0)
    return b"".join(pieces)


def load(data: bytes, **options: object) -> Shard:
    """A new shard with what a file holds. Raises RdbError."""
    shard = Shard()
    loader = RdbLoader(shard.keyspace, data, **options)  # type: ignore[arg-type]
    shard.keyspace.now_ms = START_MS
    while not loader.step(1000):
        pass
    shard.keyspace.check()
    return shard


def digest(shard: Shard) -> bytes:
    """A hash of each database."""
    return shard.call("SHARDIS.DIGEST")
