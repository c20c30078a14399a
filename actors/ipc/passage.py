"""Passes large data between processes in shared memory, to avoid repeated copies over sockets.

The buffer has two halves ("places"). The router tells one process which half to write, and then
tells another to read it. No other process uses that half in between.

Each shard also records here whether it has sealed slots, so that the router can check this while
the shard is busy. A slot is sealed during the cutover of a slot migration, when its source shard
has stopped serving it or its target shard has started to (shards/migration/moving.py).
"""

from __future__ import annotations

import mmap
from typing import Final

from actors.ipc.page import ROOM_FOR_SHARDS

PLACES: Final = 2
"""Double buffering: one place is written while the other is read."""
PLACE_BYTES: Final = 1 << 20


class Passage:
    """The transfer buffer. Created before the first fork; untouched pages use no memory."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, PLACES * PLACE_BYTES)
        self._sealed = mmap.mmap(-1, ROOM_FOR_SHARDS)

    def write(self, place: int, data: bytes) -> None:
        """Write `data`, at most PLACE_BYTES, to half `place` (0 or 1) of the buffer. O(bytes)"""
        assert len(data) <= PLACE_BYTES
        at = place * PLACE_BYTES
        self._memory[at : at + len(data)] = data

    def read(self, place: int, length: int) -> bytes:
        """Return the first `length` bytes of half `place` (0 or 1) of the buffer. O(bytes)"""
        at = place * PLACE_BYTES
        return self._memory[at : at + length]

    def publish_sealed(self, shard: int, is_sealed: bool) -> None:
        """Record whether `shard` has sealed slots, which are in a migration's cutover. O(1)"""
        self._sealed[shard] = is_sealed

    def is_sealed(self, shard: int) -> bool:
        """Return whether `shard` has sealed slots, which are in a migration's cutover. O(1)"""
        return bool(self._sealed[shard])
