"""Writes a large file with direct I/O (O_DIRECT), where the file system supports it.

Use it for files that will not be read soon. Bypassing the page cache saves most of the CPU time of
a file copy.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import mmap
import os
from typing import Final

from protocol.knobs import knob

BUFFER_BYTES: Final = 4 << 20
"""The size of the largest write, which is enough to hide the disk's latency."""
BLOCK_BYTES: Final = 64 << 10
"""Direct writes are multiples of this, and so of the disk's block size."""
SYNC_BYTES: Final = knob("merge-sync-bytes", 4 << 20, lowest=1)
"""`catch_up` syncs once this many bytes are unsynced, like Redis's incremental fsync."""


class DirectWriter:
    """Appends to an empty file with direct I/O.

    Any method may raise OSError. The caller closes `descriptor`.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        pages = mmap.mmap(-1, BUFFER_BYTES, mmap.MAP_PRIVATE)  # aligned, as direct I/O requires
        with contextlib.suppress(OSError):
            pages.madvise(mmap.MADV_HUGEPAGE)  # fewer page faults, and larger disk requests
        self._buffer = memoryview(pages)
        self._used = 0
        self._written = self._synced = 0
        self._is_direct = False
        with contextlib.suppress(OSError):  # not every file system supports it
            self._set_direct(True)

    def write(self, data: bytes | memoryview) -> None:
        taken = 0
        while taken < len(data):
            size = min(len(data) - taken, BUFFER_BYTES - self._used)
            self._buffer[self._used : self._used + size] = data[taken : taken + size]
            self._used += size
            taken += size
            if self._used == BUFFER_BYTES:
                self._drain(BUFFER_BYTES)

    def catch_up(self) -> None:
        """Write the buffered whole blocks, and fdatasync once SYNC_BYTES are unsynced.

        Call it when idle, to shorten the final fsync.
        """
        self._drain_blocks()
        if self._written - self._synced >= SYNC_BYTES:
            os.fdatasync(self._descriptor)
            self._synced = self._written

    def flush(self) -> None:
        """Write all buffered data to the file. The caller must still fsync."""
        self._drain_blocks()
        self._set_direct(False)
        self._drain(self._used)

    def fileno(self) -> int:
        return self._descriptor

    def _set_direct(self, is_direct: bool) -> None:
        flags = fcntl.fcntl(self._descriptor, fcntl.F_GETFL) & ~os.O_DIRECT
        fcntl.fcntl(self._descriptor, fcntl.F_SETFL, flags | (os.O_DIRECT if is_direct else 0))
        self._is_direct = is_direct

    def _drain_blocks(self) -> None:
        self._drain(self._used - self._used % BLOCK_BYTES)

    def _drain(self, size: int) -> None:
        written = 0
        while written < size:
            try:
                written += os.write(self._descriptor, self._buffer[written:size])
            except OSError as error:
                if not (self._is_direct and error.errno == errno.EINVAL):
                    raise
                self._set_direct(False)  # O_DIRECT is unsupported, or a short write misaligned it
        if not self._is_direct and size >= BLOCK_BYTES:
            # This starts the writeback, which keeps the final fsync short.
            os.posix_fadvise(self._descriptor, self._written, size, os.POSIX_FADV_DONTNEED)
        self._buffer[: self._used - size] = self._buffer[size : self._used]
        self._used -= size
        self._written += size
