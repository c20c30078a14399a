from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class Changes:
    """Tracks the keys that change in migrating slots, from `watch` until `close`."""

    keys: dict[tuple[int, bytes], None]  # changed (database, key), each removed when it is sent
    apart: set[tuple[int, bytes]]  # large keys, whose changes following.pyx tracks instead
    is_void: bool  # a flush or swap has invalidated everything sent so far
    def __init__(self, keyspace: Keyspace) -> None: ...
    def watch(self, slot: int) -> None:
        """Start tracking changes in a slot. O(1)"""
    def close(self) -> None:
        """Stop tracking changes. Idempotent."""
    def begin_anew(self) -> None: ...
