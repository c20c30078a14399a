"""Lets one process publish a value in shared memory, for others to read at any time.

There are two buffers. The writer fills the spare one, and then makes it the current one. Readers
therefore never wait for the writer, even if it stops or dies halfway through. They always get a
complete value, at least as new as that of the last finished `publish`.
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


class Bulletin:
    """A value in shared memory that one process publishes and others read.

    Create it before the first fork. `version[0]` is a counter that each `publish` increments.
    """

    def __init__(self, bytes_max: int = VALUE_BYTES_MAX) -> None:
        self.version = shared_words(1)
        self._bytes_max = bytes_max
        self._slot_bytes = _HEAD.size + bytes_max
        self._memory = mmap.mmap(-1, 2 * self._slot_bytes)

    def publish(self, value: Any) -> None:
        """Write `value` to shared memory for other processes to read. O(size)

        If the value is too large for the buffer, they read None instead.
        """
        data = msgpack.packb(value, unicode_errors="surrogateescape")
        if len(data) > self._bytes_max:
            data = msgpack.packb(None)
        version = self.version[0] + 1
        at = version % 2 * self._slot_bytes
        slot = _HEAD.pack(version, len(data), _checksum(version, data)) + data
        self._memory[at : at + len(slot)] = slot
        self.version[0] = version

    def read(self) -> tuple[int, Any]:
        """Return the latest (version, value), or (0, None) if nothing was published. O(size)"""
        while version := self.version[0]:
            at = version % 2 * self._slot_bytes
            written, length, checksum = _HEAD.unpack_from(self._memory, at)
            start = at + _HEAD.size
            data = self._memory[start : start + min(length, self._bytes_max)]
            if written == version and _checksum(version, data) == checksum:
                return version, msgpack.unpackb(data, unicode_errors="surrogateescape")
        return 0, None


def _checksum(version: int, data: bytes) -> int:
    """Cover the version too, since a reader can be preempted between the fields of the head."""
    return zlib.crc32(data, version & 0xFFFFFFFF)
