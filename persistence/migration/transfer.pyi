from typing import final

from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context

WHOLE: int
"""The kind of an item that holds a whole serialized key.

Empty data means that the key is missing.
"""

@final
class Cargo:
    """Buffers the items (serialized keys or pieces of keys) of a slot migration until `take`."""

    size: int  # in bytes
    keys: int  # keys added; a caller that adds pieces must count their key
    def __init__(self, keyspace: Keyspace) -> None: ...
    def add_slot(
        self, database: int, slot: int, cursor: int, passed: set[bytes]
    ) -> tuple[int, list[bytes]]:
        """Add the next few keys of a slot, with SCAN's guarantees. O(the keys' bytes)

        Start with cursor 0. Keys in `passed` are skipped. Return the next cursor (0 at the end),
        and the keys that were too large to add, which the caller must send in pieces.
        """
    def add_key(self, database: int, key: bytes) -> bool:
        """Add a key's current value, or an empty item if the key is missing. O(its size)

        Return False, and add nothing, if the value is too large.
        """
    def add(self, database: int, key: bytes, kind: int, data: bytes) -> None:
        """Add an item of any kind except WHOLE."""
    def take(self) -> bytes: ...

def keep(ctx: Context, items: bytes, offset: int) -> int:
    """Store the migrated keys of the consecutive WHOLE items at `offset`, and log them to the AOF.

    Return the offset of the first item of another kind, or the length of `items`. The keys' slots
    stay hidden from clients, since this shard does not own them yet. O(bytes)
    """

def item(items: bytes, offset: int) -> tuple[int, bytes, int, bytes, int]:
    """Decode the item at `offset`: database, key, kind, data, and the next item's offset."""

def forget(
    ctx: Context, slot: int, most: int, database: int = 0, cursor: int = 0
) -> tuple[int, int] | None:
    """Delete about `most` keys of a hidden slot, one that this shard does not own. O(keys deleted)

    Return the (database, cursor) to pass to the next call, or None once the slot is empty. An empty
    slot is not hidden any longer.
    """
