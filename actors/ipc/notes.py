"""Lets each process leave a short status note in shared memory, for when it cannot reply.

For example, a process cannot answer messages while it runs a long script. So it first writes a note
with what FUNCTION STATS should show, and the router reads that. A note also survives a crash, so
that the replacement process can read it.

Only the process itself writes its note. Readers never see a partly written one.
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
    """Shared memory in which each process can publish one small status value, its note.

    The caller assigns the process numbers, from 0 to `processes` - 1.
    """

    def __init__(self, processes: int) -> None:
        self._memory = mmap.mmap(-1, max(1, processes) * NOTE_BYTES_MAX)

    def write(self, process: int, value: Any) -> bool:
        """Publish `value` in shared memory as the status of process number `process`.

        Return True on success. If the encoded value does not fit in NOTE_BYTES_MAX, keep the old
        value and return False.
        """
        data = msgpack.packb(value)
        if len(data) > NOTE_BYTES_MAX - _HEAD.size:
            return False
        at = process * NOTE_BYTES_MAX
        note = _HEAD.pack(len(data), zlib.crc32(data)) + data
        self._memory[at : at + len(note)] = note
        return True

    def read(self, process: int) -> Any:
        """Return the status value that process number `process` last stored with `write`.

        Return None if it has stored none. A read that races with a write may also return None.
        """
        at = process * NOTE_BYTES_MAX
        length, checksum = _HEAD.unpack_from(self._memory, at)
        start = at + _HEAD.size
        data = self._memory[start : start + min(length, NOTE_BYTES_MAX - _HEAD.size)]
        if not data or zlib.crc32(data) != checksum:
            return None
        return msgpack.unpackb(data)
