from typing import final

from actors.ipc.confirmations import Confirmations
from replication.stream.ring import Ring
from shards.keyspace.keyspace import Keyspace

@final
class Producer:
    """Writes a shard's replication records to its shared ring buffer.

    Records that do not fit are spilled to private memory, up to `spill_bytes_max`. Beyond that they
    are discarded, which breaks the replication stream.
    """

    def __init__(self, ring: Ring, spill_bytes_max: int = ...) -> None: ...
    def attach(self, keyspace: Keyspace, *, published: bool) -> None:
        """Record the keyspace's changes from now on, and PUBLISH too if `published`."""

    def detach(self) -> None: ...
    def count_in(self, board: Confirmations) -> None:
        """Count each record in `board` after publishing it, for min-sync-replicas."""

    def wake_through(self, fd: int) -> None:
        """Use socket `fd` to wake the replicator, or none if -1. The caller still owns `fd`."""

    def add(
        self, stamp: int, transaction: int, database: int, last_database: int, data: bytes
    ) -> None:
        """Publish a record that does not come from a keyspace. O(bytes)"""

    def flush(self) -> bool:
        """Move spilled bytes into the ring buffer, and return whether all of them fit."""

    @property
    def spilled_bytes(self) -> int:
        """What waits for room in the ring buffer, except the largest record."""

    @property
    def read_bytes(self) -> int:
        """How much the replicator has taken from the ring buffer so far."""

    def overflow(self) -> None:
        """Discard all records, which breaks the replication stream."""

    def close(self) -> None:
        """Stop recording, and mark the ring buffer as closed unless it is missing records."""

    def check(self) -> None: ...
