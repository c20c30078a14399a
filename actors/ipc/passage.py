"""Memory that all processes share, for what is large and goes from one of them to another.

It has two places. The router tells one process in which of them to write, and then another one to
read there; nobody else uses that place meanwhile. A control link would copy all bytes again and
again.

Besides, each shard notes there whether slots are sealed (shards/migration/moving), for the router
to see while the shard is busy.
"""

from __future__ import annotations

import mmap
from typing import Final

from actors.ipc.page import ROOM_FOR_SHARDS

PLACES: Final = 2
"""One is written to while the other one is read."""
PLACE_BYTES: Final = 1 << 20


class Passage:
    """Made by the router, before there are other processes. Only what is used takes memory."""

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, PLACES * PLACE_BYTES)
        self._sealed = mmap.mmap(-1, ROOM_FOR_SHARDS)

    def write(self, place: int, data: bytes) -> None:
        """Put data there, PLACE_BYTES at most. O(bytes)"""
        assert len(data) <= PLACE_BYTES
        at = place * PLACE_BYTES
        self._memory[at : at + len(data)] = data

    def read(self, place: int, length: int) -> bytes:
        """What was written there last, which had that length. O(bytes)"""
        at = place * PLACE_BYTES
        return self._memory[at : at + length]

    def note_sealed(self, shard: int, is_sealed: bool) -> None:
        """Let the router know whether a shard has sealed slots. O(1)"""
        self._sealed[shard] = is_sealed

    def is_sealed(self, shard: int) -> bool:
        """Whether it has. O(1)"""
        return bool(self._sealed[shard])
