"""Passes large data between processes in shared memory, to avoid repeated copies over sockets.

The buffer has two halves ("places"). The router tells one process which half to write, and then
tells another to read it. No other process uses that half in between.

There is also a shared "sealed" flag per shard, which the router can read even while the shard is
busy. It shows that the shard is in the cutover of a slot migration. The source shard sets its flag
when it stops serving the slots, and the target shard sets its own when it starts serving them
(shards/migration/moving.py).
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
        """Record in shared memory whether `shard` has sealed slots. O(1)

        A slot is sealed while it changes owner at the end of a migration.
        """
        self._sealed[shard] = is_sealed

    def is_sealed(self, shard: int) -> bool:
        """Whether any of `shard`'s slots are changing owner at the end of a migration. O(1)"""
        return bool(self._sealed[shard])
