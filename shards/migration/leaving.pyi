from typing import final

from shards.keyspace.keyspace import Keyspace

@final
class Changes:
    """The changed keys of the slots that are watched; `close` ends it."""

    keys: dict[tuple[int, bytes], None]  # (database, key), to be taken out by whoever sends it
    apart: set[tuple[int, bytes]]  # others, whose changes are told otherwise (following.pyx)
    is_void: bool  # a database was emptied, or two were swapped: all has to be sent anew
    def __init__(self, keyspace: Keyspace) -> None: ...
    def watch(self, slot: int) -> None:
        """Note from now on what changes in a slot. O(1)"""
    def close(self) -> None:
        """Note nothing any more. More than once does no harm."""
    def begin_anew(self) -> None: ...
