"""What a process says of itself for the time in which it can't answer: `Notes`.

A script that does not end keeps its process from every message. What FUNCTION STATS shows of it was
written down here before: one place for each process, in memory that all share. A process that ends
at once can leave its successor a note.

Contract
1. Only the process itself writes its note, and only the router and its successor read it.
2. A note that is written while it is read can come out as None, never as half of one.
"""

from __future__ import annotations

import mmap
import struct
import zlib
from typing import Any, Final

import msgpack

NOTE_BYTES_MAX: Final = 1024
_HEAD: Final = struct.Struct("<II")  # length and checksum of what follows


class Notes:
    """One note for each process, numbered by whoever makes them."""

    def __init__(self, processes: int) -> None:
        self._memory = mmap.mmap(-1, max(1, processes) * NOTE_BYTES_MAX)

    def write(self, process: int, value: Any) -> bool:
        """Replace a process's note; False: it is too long, and the last one stays. O(its length)"""
        data = msgpack.packb(value)
        if len(data) > NOTE_BYTES_MAX - _HEAD.size:
            return False
        at = process * NOTE_BYTES_MAX
        note = _HEAD.pack(len(data), zlib.crc32(data)) + data
        self._memory[at : at + len(note)] = note
        return True

    def read(self, process: int) -> Any:
        """A process's note; None if it has none."""
        at = process * NOTE_BYTES_MAX
        length, checksum = _HEAD.unpack_from(self._memory, at)
        start = at + _HEAD.size
        data = self._memory[start : start + min(length, NOTE_BYTES_MAX - _HEAD.size)]
        if not data or zlib.crc32(data) != checksum:
            return None
        return msgpack.unpackb(data)
