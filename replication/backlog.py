"""The most recent bytes of the replication stream, shared by all replicas."""

from __future__ import annotations

from typing import Final

BLOCK_BYTES: Final = 16 * 1024


class Backlog:
    """Holds the stream between two offsets. An offset counts the bytes that precede it."""

    def __init__(self, offset: int) -> None:
        self.start = self.end = self._origin = offset
        self._blocks: dict[int, bytearray] = {}  # by position from the origin; only the last grows

    @property
    def size(self) -> int:
        return self.end - self.start

    def append(self, data: bytes) -> None:
        """O(len(data))"""
        number, used = divmod(self.end - self._origin, BLOCK_BYTES)
        self.end += len(data)
        rest = memoryview(data)
        if used:
            self._blocks[number] += rest[: BLOCK_BYTES - used]
            number, rest = number + 1, rest[BLOCK_BYTES - used :]
        for index, at in enumerate(range(0, len(rest), BLOCK_BYTES), number):
            self._blocks[index] = bytearray(rest[at : at + BLOCK_BYTES])

    def read(self, offset: int, bytes_max: int) -> bytes:
        """Up to `bytes_max` bytes that follow `offset`. O(bytes)"""
        assert self.start <= offset <= self.end
        parts = []
        end = min(self.end, offset + bytes_max)
        while offset < end:
            number, at = divmod(offset - self._origin, BLOCK_BYTES)
            parts.append(memoryview(self._blocks[number])[at : at + end - offset])
            offset += len(parts[-1])
        return b"".join(parts)

    def trim(self, offset: int) -> None:
        """Free the whole blocks that precede `offset`."""
        while self.start + BLOCK_BYTES <= offset:
            del self._blocks[(self.start - self._origin) // BLOCK_BYTES]
            self.start += BLOCK_BYTES
