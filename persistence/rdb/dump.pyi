from typing import final

from shards.lane.context import Context

def dump(ctx: Context, key: bytes, database: int | None = None) -> bytes | None:
    """Return a key's DUMP payload, or None if the key is missing. O(n)"""

def dump_to_send(ctx: Context, key: bytes, older: bool) -> bytes | None:
    """Like `dump`, but prefixed with the expiry in Unix ms (8 bytes, 0 if none). O(n)

    `older` selects a format that Redis 7.0 can read.
    """

def as_restore(
    ctx: Context, key: bytes, database: int | None = None, *, for_redis: bool = False
) -> list[bytes]:
    """Return a RESTORE that recreates a key and its expiry, or a DEL if it is missing. O(n)"""

@final
class Restored:
    """A value decoded from a DUMP payload, not yet stored under a key."""

    def put(
        self, expire_ms: int = -1, idle_seconds: int = -1, frequency: int = -1
    ) -> None: ...  # replaces any existing value

def is_intact(payload: bytes, may_lack_checksum: bool = False) -> bool:
    """Return whether a DUMP payload's version and checksum are valid."""

def restore(
    ctx: Context,
    key: bytes,
    payload: bytes,
    database: int | None = None,
) -> Restored | None:
    """Decode an intact payload with the configured encodings; None if it is malformed. O(n)"""
