from typing import final

from actors.ipc.confirmations import Confirmations
from replication.stream.ring import Ring
from shards.keyspace.keyspace import Keyspace

@final
class Producer:
    """Writes a shard's records to its ring."""

    def __init__(self, ring: Ring, spill_bytes_max: int = ...) -> None: ...
    def attach(self, keyspace: Keyspace, *, published: bool) -> None:
        """Record the keyspace's changes from now on, and PUBLISH too if `published`."""

    def detach(self) -> None: ...
    def count_in(self, board: Confirmations) -> None:
        """Count each record there, after it is published."""

    def wake_through(self, fd: int) -> None:
        """Wake the replicator by writing to this socket. The caller still owns it."""

    def add(
        self, stamp: int, transaction: int, database: int, last_database: int, data: bytes
    ) -> None:
        """Publish a record that does not come from a keyspace. O(bytes)"""

    def flush(self) -> bool:
        """Move spilled bytes into the ring. Return whether none are left."""

    def close(self) -> None:
        """Detach, and mark the ring as closed unless records are missing from it."""

    def check(self) -> None: ...
