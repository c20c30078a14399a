"""Rewrites an RDB file in flight for a replica that expects narrow listpacks (back_lengths.pxd)."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, AsyncIterator
from typing import Final

from persistence.files.crc64 import checksum
from persistence.rdb.merging import CHECKSUM_BYTES
from persistence.rdb.pack_forms import narrowed_records
from persistence.rdb.records import end_of_head, scan

VALUE_BYTES_MAX: Final = 64 << 20
"""A value is buffered until it is complete. From a larger one on, the file passes unchanged."""


async def narrowing(chunks: AsyncIterable[bytes | memoryview]) -> AsyncIterator[bytes]:
    """Yield the file that the shards are writing, converted and with a new checksum. O(bytes)"""
    converter, crc = _Converter(), 0
    async for chunk in chunks:
        if data := converter.feed(chunk):
            crc = checksum(data, crc)
            yield data
    data = converter.take() + converter.pending[:-CHECKSUM_BYTES]
    yield data + checksum(data, crc).to_bytes(CHECKSUM_BYTES, "little")


class _Converter:
    def __init__(self) -> None:
        self.pending = bytearray()
        self._due_bytes = 0  # doubles while a value is incomplete, so that rescans stay linear
        self._is_in_head, self._is_passing = True, False

    def feed(self, chunk: bytes | memoryview) -> bytes:
        self.pending += chunk
        return self.take() if len(self.pending) > self._due_bytes else b""

    def take(self) -> bytes:
        """Remove and convert the complete records in `pending`."""
        data = bytes(self.pending)
        if self._is_passing:
            del self.pending[:-CHECKSUM_BYTES]
            return data[:-CHECKSUM_BYTES]
        try:
            start = end_of_head(data) if self._is_in_head else 0
        except IndexError:
            start = end = 0
        else:
            self._is_in_head, (end, _) = False, scan(data, start, len(data), 0)
        del self.pending[:end]
        self._due_bytes = min(2 * len(self.pending), VALUE_BYTES_MAX)
        if len(self.pending) > VALUE_BYTES_MAX:
            self._is_passing, self._due_bytes = True, 0
            logging.getLogger("shardis").warning(
                "A value is too large to convert for Valkey, so the rest of the sync is unconverted"
            )
        return data[:start] + narrowed_records(data[start:end])
