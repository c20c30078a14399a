"""Save a keyspace as an RDB file in memory, load it again, and compare keyspaces by digest."""

from __future__ import annotations

from persistence.rdb.loader import RdbLoader
from persistence.snapshot.snapshot import Snapshot
from shards.keyspace.keyspace import Keyspace
from tests.support.shard import START_MS, Shard


def save(keyspace: Keyspace, **options: object) -> bytes:
    """Return the current contents of a keyspace as an RDB file."""
    pieces: list[bytes] = []
    snapshot = Snapshot(keyspace, pieces.append, **options)  # type: ignore[arg-type]
    assert snapshot.step(0)
    return b"".join(pieces)


def load(data: bytes, **options: object) -> Shard:
    """Load the contents of an RDB file into a new shard. Raises RdbError."""
    shard = Shard()
    loader = RdbLoader(shard.keyspace, data, **options)  # type: ignore[arg-type]
    shard.keyspace.now_ms = START_MS
    while not loader.step(1000):
        pass
    shard.keyspace.check()
    return shard


def digest(shard: Shard) -> bytes:
    """Return the shard's reply to SHARDIS.DIGEST: a RESP array with one hash per database."""
    return shard.call("SHARDIS.DIGEST")
