from typing import final

from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context

WHOLE: int
"""The kind of an item whose bytes are a key's parcel; none at all: there is no such key."""

@final
class Cargo:
    """Items, written one after the other until they are taken."""

    size: int  # their bytes
    keys: int  # how many were added; whoever adds pieces counts them
    def __init__(self, keyspace: Keyspace) -> None: ...
    def add_slot(
        self, database: int, slot: int, cursor: int, passed: set[bytes]
    ) -> tuple[int, list[bytes]]:
        """Add some keys of a slot, first with cursor 0; the next one, 0 at the end, and large keys.

        These are to go in pieces. The guarantees are those of SCAN, but that keys in `passed` are
        passed over. O(the keys' bytes)
        """
    def add_key(self, database: int, key: bytes) -> bool:
        """Add a key as it is now, or that it is not there; False: it is a large one. O(its size)"""
    def add(self, database: int, key: bytes, kind: int, data: bytes) -> None:
        """Add an item of another kind than WHOLE."""
    def take(self) -> bytes: ...

def keep(ctx: Context, items: bytes, offset: int) -> int:
    """Make keys what the items say that begin there; where the first one begins that is not WHOLE.

    Their slots are hidden. What is kept is logged. O(bytes)
    """

def item(items: bytes, offset: int) -> tuple[int, bytes, int, bytes, int]:
    """The item that begins there: database, key, kind, bytes, and where the next one begins."""

def forget(
    ctx: Context, slot: int, most: int, database: int = 0, cursor: int = 0
) -> tuple[int, int] | None:
    """Delete about so many keys of a hidden slot; where to go on. O(these)

    None: none is left, and the slot is not hidden any more.
    """
