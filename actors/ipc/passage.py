"""Passes large data between processes in shared memory, to avoid repeated copies over sockets.

The buffer has two halves, called places. The router tells one process which half to write, and then
tells another process to read that half. No other process uses it in between.

This module also keeps a "sealed" flag for each shard. The flag is set on both the source and the
target shard while slots change owner at the end of a migration (shards/migration/moving.py). It is
in shared memory so that the router can read it even while the shard is busy.
"""

from __future__ import annotations

import mmap
from typing import Final

from actors.ipc.page import ROOM_FOR_SHARDS

PLACES: Final = 2
"""Double buffering: one place is written while the other is read."""
PLACE_BYTES: Final = 1 << 20


class Passage:
    """A shared memory buffer through which processes pass large data to each other.

    It is created before the first fork. Untouched pages use no memory.
    """

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, PLACES * PLACE_BYTES)
        self._sealed = mmap.mmap(-1, ROOM_FOR_SHARDS)

    def write(self, place: int, data: bytes) -> None:
        """Write `data`, at most PLACE_BYTES, to one half of the shared memory buffer. O(bytes)

        `place` is 0 for the first half, and 1 for the second.
        """
        assert len(data) <= PLACE_BYTES
        at = place * PLACE_BYTES
        self._memory[at : at + len(data)] = data

    def read(self, place: int, length: int) -> bytes:
        """Return the first `length` bytes of one half of the shared memory buffer. O(length)

        The two halves are used independently. `place` is 0 for the first, or 1 for the second.
        """
        at = place * PLACE_BYTES
        return self._memory[at : at + length]

    def publish_sealed(self, shard: int, is_sealed: bool) -> None:
        """Record in shared memory whether any slots of `shard` are sealed. O(1)

        Slots are sealed at the end of a migration, while they change owner. The source shard then
        refuses commands on them, and the target accepts them.
        """
        self._sealed[shard] = is_sealed

    def is_sealed(self, shard: int) -> bool:
        """Whether any of `shard`'s slots are changing owner at the end of a migration. O(1)"""
        return bool(self._sealed[shard])
