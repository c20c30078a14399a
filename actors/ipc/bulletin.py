"""A value that one process publishes in shared memory, for others to read without waking it.

Contract
1. A reader gets a whole value, never older than the last `publish` that has returned.
2. Readers never wait: the writer fills the other of two slots, so it may stop at any point.
"""

from __future__ import annotations

import mmap
import struct
import zlib
from typing import Any, Final

import msgpack

from actors.ipc.vitals import shared_words

VALUE_BYTES_MAX: Final = 1 << 20
_HEAD: Final = struct.Struct("<QII")  # version, length and checksum
_SLOT_BYTES: Final = _HEAD.size + VALUE_BYTES_MAX


class Bulletin:
    """Created before the first fork. `version[0]` changes with each value."""

    def __init__(self) -> None:
        self.version = shared_words(1)
        self._memory = mmap.mmap(-1, 2 * _SLOT_BYTES)

    def publish(self, value: Any) -> None:
        """A value that is too large is published as None. O(its size)"""
        data = msgpack.packb(value, unicode_errors="surrogateescape")
        if len(data) > VALUE_BYTES_MAX:
            data = msgpack.packb(None)
        version = self.version[0] + 1
        at = version % 2 * _SLOT_BYTES
        slot = _HEAD.pack(version, len(data), zlib.crc32(data)) + data
        self._memory[at : at + len(slot)] = slot
        self.version[0] = version

    def read(self) -> tuple[int, Any]:
        """The version and the value, which is None before the first. O(its size)"""
        while version := self.version[0]:
            at = version % 2 * _SLOT_BYTES
            written, length, checksum = _HEAD.unpack_from(self._memory, at)
            start = at + _HEAD.size
            data = self._memory[start : start + min(length, VALUE_BYTES_MAX)]
            if written == version and zlib.crc32(data) == checksum:
                return version, msgpack.unpackb(data, unicode_errors="surrogateescape")
        return 0, None
