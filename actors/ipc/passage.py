"""Provides the shared memory that two shards use while slots migrate between them.

Keys pass through a buffer here, which avoids copying them repeatedly over sockets. The router tells
the source shard to fill one half of the buffer, and then tells the target shard to read that half.
No other process uses that half in between.

Each shard also has a "sealed" flag, which is set during the last step of a migration, while the
slots change owner. The router can read the flag even when the shard is too busy to reply.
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
        # One flag per shard. While it is set, a source shard refuses commands on the migrating
        # slots, and a target shard accepts them. See shards/migration/moving.py.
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
        """Record whether `shard` has slots changing owner at the end of a migration. O(1)"""
        self._sealed[shard] = is_sealed

    def is_sealed(self, shard: int) -> bool:
        """Whether any of `shard`'s slots are changing owner at the end of a migration. O(1)"""
        return bool(self._sealed[shard])
