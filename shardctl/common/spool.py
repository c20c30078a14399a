"""Buffers replicated data on disk, so that a slow consumer never stalls the server that sends it.

A `Spool` is a directory with a size limit, and a `SpoolFile` is one buffer in it. A continuous
backup has a file for each pending upload. A migration has one file for its whole stream.

Nothing is fsynced here. A caller whose files must survive a crash has to sync them itself.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

READ_BYTES: Final = 1 << 20


class Spool:
    """A directory of buffer files whose total size is limited to `bytes_max`. Thread-safe.

    `overflow` is called to create the exception for a write that would exceed the limit.
    """

    def __init__(self, path: Path, bytes_max: int, overflow: Callable[[], Exception]) -> None:
        self.path, self._bytes_max, self._overflow = path, bytes_max, overflow
        self._bytes = 0
        self._lock = threading.Lock()

    def require_room(self, size: int, share: float) -> None:
        """Raise the `overflow` error if the directory has no room for `size` more bytes.

        `share` is the fraction of the size limit that may be used.
        """
        # `_bytes` omits files that are still being written, so that a growing snapshot cannot take
        # the space that the replication stream needs.
        if self._bytes + size > share * self._bytes_max:
            raise self._overflow()

    def add_bytes(self, size: int) -> None:
        """Add a finished file's `size` to the bytes that count toward this directory's limit.

        Pass a negative `size` when a file is deleted.
        """
        with self._lock:
            self._bytes += size


class SpoolFile:
    """A FIFO byte buffer, stored in the new file `name` in the directory `spool`.

    An append fails if this file and the directory's finished files would exceed the fraction
    `share` of its size limit. Any thread may append, but only one may read. Methods may raise
    OSError.
    """

    def __init__(self, spool: Spool, name: str, share: float = 1.0) -> None:
        self.path, self._spool, self._share = spool.path / name, spool, share
        self._file = self.path.open("w+b", buffering=0)
        self._changed = threading.Condition()
        self._size = self._read = 0
        self.offset = 0  # the total number of bytes ever appended

    def append(self, data: bytes) -> None:
        """Append `data`. If this fails, the reader sees none of it."""
        with self._changed:
            self._spool.require_room(self._size + len(data), self._share)
            view, done = memoryview(data), 0
            while done < len(data):
                done += os.pwrite(self._file.fileno(), view[done:], self._size + done)
            self._size += len(data)
            self.offset += len(data)
            self._changed.notify()

    def take(self, timeout_seconds: float) -> bytes:
        """Return the next unread bytes, or b"" if none arrive within `timeout_seconds`.

        Once all its data has been read, the file is truncated to free the space.
        """
        with self._changed:
            if not self._size:
                self._changed.wait(timeout_seconds)
            size = min(self._size - self._read, READ_BYTES)
            data = os.pread(self._file.fileno(), size, self._read)
            self._read += len(data)
            if self._read == self._size:
                self._file.truncate(0)
                self._size = self._read = 0
            return data

    def wake(self) -> None:
        """Make a `take` call that is waiting for data return early."""
        with self._changed:
            self._changed.notify()

    def close(self) -> None:
        self._file.close()
