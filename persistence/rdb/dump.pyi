from typing import final

from shards.lane.context import Context

def dump(ctx: Context, key: bytes, database: int | None = None) -> bytes | None:
    """Return a key's DUMP payload, or None if the key is missing. O(n)"""

def dump_to_send(ctx: Context, key: bytes, older: bool) -> bytes | None:
    """Return a key's expiry in Unix ms (8 bytes, 0 if none), followed by its DUMP payload. O(n)

    Return None if the key is missing. `older` selects a format that Redis 7.0 can read.
    """

def is_blessed(payload: bytes) -> bool:
    """Return whether Redis's BLESS protected the key of a DUMP payload from eviction."""

def as_restore(
    ctx: Context, key: bytes, database: int | None = None, *, for_redis: bool = False
) -> list[bytes]:
    """Return a RESTORE that recreates a key and its expiry, or a DEL if it is missing. O(n)

    The payload may use shardis's own encodings, unless `for_redis` is set or replicas will get it.
    """

@final
class Restored:
    """A value decoded from a DUMP payload, not yet stored under a key."""

    def put(
        self, expire_ms: int = -1, idle_seconds: int = -1, frequency: int = -1
    ) -> None: ...  # replaces any existing value

def is_intact(payload: bytes, may_lack_checksum: bool = False, *, relaxed: bool = False) -> bool:
    """Return whether a DUMP payload's version and checksum are valid.

    `may_lack_checksum` also accepts a checksum of 0, which Redis 8 sends in slot migrations.
    """

def restore(
    ctx: Context,
    key: bytes,
    payload: bytes,
    database: int | None = None,
) -> Restored | None:
    """Decode a DUMP payload that has passed `is_intact`, or return None if it is malformed. O(n)

    The value gets the encoding that this server's configuration calls for.
    """
