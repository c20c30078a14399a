"""Queues the replication stream on disk, so a slow target cannot fill the source's buffers."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Final

from shardctl.common.render import human
from shardctl.migrate.servers import MigrationError

BUFFER_BYTES_MAX: Final = 64 << 30
READ_BYTES: Final = 1 << 20


class StreamBuffer:
    """A file-backed queue of stream data.

    Any thread may append; one reads. The file is truncated whenever the reader catches up.
    """

    def __init__(self, path: Path) -> None:
        self._file = path.open("w+b")
        self._changed = threading.Condition()
        self._size = self._read = 0
        self.offset = 0  # all bytes ever appended

    def append(self, data: bytes) -> None:
        """Append data to the buffer. Raises OSError, MigrationError."""
        with self._changed:
            if self._size + len(data) > BUFFER_BYTES_MAX:
                raise MigrationError(
                    f"The target did not catch up within {human(BUFFER_BYTES_MAX)} of writes."
                )
            self._file.write(data)
            self._file.flush()
            self._size += len(data)
            self.offset += len(data)
            self._changed.notify()

    def take(self, timeout_seconds: float) -> bytes:
        """Remove and return the next buffered bytes, or b"" after the timeout. Raises OSError."""
        with self._changed:
            if not self._size:
                self._changed.wait(timeout_seconds)
            data = os.pread(self._file.fileno(), READ_BYTES, self._read)
            self._read += len(data)
            if self._read == self._size:
                self._file.seek(0)
                self._file.truncate()
                self._size = self._read = 0
            return data

    def wake(self) -> None:
        """End the reader's wait early."""
        with self._changed:
            self._changed.notify()

    def close(self) -> None:
        self._file.close()
