from collections.abc import Iterable
from typing import final

from persistence.migration.piece_log import PieceLog
from shards.lane.context import Context

@final
class Lent:
    """A large value on its way to another shard, as it was when it was lent."""

    def next_piece(self) -> bytes:
        """Whole elements, or bytes of a string; nothing after the last ones. O(the piece)"""

@final
class Streamed:
    """Like Lent, for a locked module value."""

    def next_piece(self) -> bytes: ...

def lend(ctx: Context, key: bytes, database: int | None = None) -> bytes | Lent | Streamed:
    """The parcel of a key, or if it is large, what gives it piece by piece."""

@final
class Parcel:
    """A parcel that comes in pieces, until it is put under a key."""

    log: PieceLog | None
    is_logged: bool  # `log` has all of it
    def __init__(self, log: PieceLog | None = None) -> None: ...
    def add(self, ctx: Context, piece: bytes) -> None: ...
    def put(self, ctx: Context, key: bytes) -> None: ...

def pack(ctx: Context, key: bytes, database: int | None = None) -> bytes:
    """A key's parcel; b"" without it. It does not count as used by that. O(n)"""

def unpack(ctx: Context, key: bytes, parcel: bytes) -> None:
    """Make a key of the context's database what `pack` was given elsewhere. O(n)"""

def pack_small(
    ctx: Context, keys: list[bytes], large: list[bytes], fields: list[bytes], bytes_max: int
) -> bytes:
    """Take keys off the list, and pack them for `unpack_small`, until that exceeds `bytes_max`."""

def set_aside(ctx: Context, keys: Iterable[bytes]) -> dict[bytes, bytes]:
    """The parcels of keys that are lent to us and here already: their slots are about to come."""

def unpack_small(
    ctx: Context, parcels: bytes, large: list[bytes], aside: dict[bytes, bytes]
) -> list[bytes]:
    """Make keys what `pack_small` was given elsewhere; the names of others go to `large`. O(n)"""

def end_small(ctx: Context, parcels: bytes) -> bytes:
    """Delete what `unpack_small` has made; what `set_usages` needs of those used since. O(keys)"""

def set_usages(ctx: Context, used: bytes) -> None:
    """`set_usage` for all keys of which `end_small` has told elsewhere. O(keys)"""

def usage(ctx: Context, key: bytes) -> int:
    """A key's LRU clock or LFU, as its entry has it; -1 without the key. O(1)"""

def reset_usage(ctx: Context, key: bytes) -> None:
    """Give a key, if it exists, the LRU clock or LFU of a new one. O(1)"""

def set_usage(ctx: Context, key: bytes, lru: int) -> None:
    """Give a key, if it exists, what `usage` has said elsewhere. O(1)"""
