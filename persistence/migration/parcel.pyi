from collections.abc import Iterable
from typing import final

from persistence.migration.piece_log import PieceLog
from shards.lane.context import Context

@final
class Lent:
    """A snapshot of a large value that is being copied to another shard."""

    def next_piece(self) -> bytes:
        """Return the next whole elements or string bytes, or b"" at the end. O(the piece)"""

@final
class Streamed:
    """A large module value that is copied to another shard in pieces. It must not change."""

    def next_piece(self) -> bytes: ...

def lend(
    ctx: Context, key: bytes, database: int | None = None, stream_bytes_min: int | None = None
) -> bytes | Lent | Streamed:
    """Serialize a key, so that it can be copied to another shard.

    For a large key, return an object whose `next_piece` produces the data piece by piece. A slot
    migration passes `stream_bytes_min`, the size from which a JSON document is Streamed.
    """

@final
class Parcel:
    """A serialized key that arrives in pieces, buffered until it is stored."""

    log: PieceLog | None
    is_logged: bool  # `log` has the whole value
    def __init__(self, log: PieceLog | None = None) -> None: ...
    def add(self, ctx: Context, piece: bytes) -> None: ...
    def put(self, ctx: Context, key: bytes) -> None: ...

def pack(ctx: Context, key: bytes, database: int | None = None) -> bytes:
    """Serialize a key, or return b"" if it is missing. Does not update its LRU or LFU. O(n)"""

def unpack(ctx: Context, key: bytes, parcel: bytes) -> None:
    """Set `key` in the context's database to `parcel`, a value serialized by `pack`. O(n)

    An empty `parcel` deletes the key.
    """

def pack_small(
    ctx: Context, keys: list[bytes], large: list[bytes], fields: list[bytes], bytes_max: int
) -> bytes:
    """Serialize keys from the front of `keys` for `unpack_small`, and remove them from that list.

    Stop once the result exceeds `bytes_max`. Keys that are too large to include are appended to
    `large`. The receiver will read only strings and the hash fields in `fields`, so the rest of a
    large collection may be omitted.
    """

def set_aside(ctx: Context, keys: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return {key: serialized value} for those `keys` that already exist on this shard.

    Such keys belong to slots that are being imported. Temporary copies from another shard are about
    to overwrite them, so restore them with `unpack` afterwards.
    """

def unpack_small(
    ctx: Context, parcels: bytes, large: list[bytes], aside: dict[bytes, bytes]
) -> list[bytes]:
    """Store the keys that `pack_small` has serialized in `parcels`, and return their names. O(n)

    The names of keys that were too large to include are appended to `large`. Any values that are
    overwritten are saved in `aside`, as by `set_aside`.
    """

def end_small(ctx: Context, parcels: bytes) -> bytes:
    """Delete the temporary copies that `unpack_small` made from `parcels`. O(keys)

    Return the LRU or LFU values that have changed since, encoded for `set_usages`.
    """

def set_usages(ctx: Context, used: bytes) -> None:
    """Set keys' LRU or LFU values from the result of another shard's `end_small`. O(keys)"""

def usage(ctx: Context, key: bytes) -> int:
    """Return a key's raw LRU clock or LFU counter, or -1 if it is missing. O(1)"""

def reset_usage(ctx: Context, key: bytes) -> None:
    """Reset a key's LRU clock or LFU counter to that of a new key, if the key exists. O(1)"""

def set_usage(ctx: Context, key: bytes, lru: int) -> None:
    """Set a key's LRU or LFU value from another shard's `usage`, if the key exists. O(1)"""
