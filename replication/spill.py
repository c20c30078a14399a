"""Moves the oldest part of a `Backlog` to unlinked files in `dir`, and reads it back.

1. The event loop never waits for the disk. Writes and reads have a thread each, so a hung write
   does not stop a replica that reads what is already in a file.
2. Memory is freed only once its bytes are synced. So a write error loses nothing, and the files'
   pages are clean, which lets the kernel reclaim them at once.
3. The AOF and snapshots come first. Spilling leaves them their space, and `Spill.is_crowded`
   tells the owner to give the files up if the disk fills all the same.
4. A directory in memory, such as a tmpfs, is never used. Under `memory-protection no`, a server
   without persistence uses none at all.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import tempfile
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import IO, TYPE_CHECKING, Final

from actors.ipc.pressure import PRESSURE
from actors.system import disk_space
from actors.system.disk_queue import DiskQueue
from replication.backlog import Backlog

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

WRITE_BYTES_MIN: Final = 1 << 20
WRITE_BYTES_MAX: Final = 8 << 20
READ_BYTES: Final = 1 << 20
FILE_BYTES: Final = 64 << 20
"""A file's space is freed once all of it has been trimmed."""
FREE_BYTES_MIN: Final = 128 << 20
"""With less free disk space, the files are given up. Writing stops at twice as much."""
RETRY_SECONDS: Final = 5.0

_WRITES: Final = DiskQueue()
_READS: Final = DiskQueue()  # also closes the files, so that no read finds its descriptor reused

_log = logging.getLogger("shardis")


class SpillDisk:
    """The state of the data directory, which all of a replicator's `Spill`s share."""

    def __init__(self, settings: ConfigValues, data_bytes: Callable[[], int]) -> None:
        self._settings = settings
        self._data_bytes = data_bytes
        self.problem = ""  # why the last write failed
        self._retry_at = 0.0

    @property
    def directory(self) -> str:
        return str(self._settings["dir"])

    @property
    def is_usable(self) -> bool:
        """Whether a write is allowed, and worth trying."""
        is_due = not self.problem or time.monotonic() >= self._retry_at
        is_persistent = bool(self._settings["appendonly"] or self._settings["save"])
        return is_due and (PRESSURE.is_enforced or is_persistent)

    @property
    def reserved_bytes(self) -> int:
        """The space to leave free: for the next snapshot, or for the AOF to double and rewrite."""
        copies = 2 if self._settings["appendonly"] else 1 if self._settings["save"] else 0
        return 2 * FREE_BYTES_MIN + copies * self._data_bytes()

    def failed(self, error: BaseException) -> None:
        problem = getattr(error, "strerror", None) or str(error)
        if problem != self.problem:
            _log.warning(
                "Memory is short, but replica output can't be moved to %s: %s",
                *(self.directory, problem),
            )
        self.problem, self._retry_at = problem, time.monotonic() + RETRY_SECONDS


@dataclass(slots=True)
class _File:
    start: int
    end: int  # of what has been synced
    handle: IO[bytes] | None = None  # the writer thread opens it


class Spill:
    """The files of one backlog. `on_change` is called after each write, even a failed one."""

    def __init__(self, backlog: Backlog, disk: SpillDisk, on_change: Callable[[], None]) -> None:
        self.backlog = backlog
        self._disk = disk
        self._on_change = on_change
        self._files: deque[_File] = deque()
        self._writing: _File | None = None
        self._is_measuring = self._is_closed = False
        self.is_crowded = False  # the disk is nearly full; see `measure`

    def write_until(self, offset: int) -> None:
        """Start to move the bytes before `offset` to disk, unless a write is in flight."""
        if self._writing is not None or self._is_closed or not self._disk.is_usable:
            return
        if offset - self.backlog.memory_start < WRITE_BYTES_MIN:
            return
        start, segments = self.backlog.oldest(
            min(offset, self.backlog.memory_start + WRITE_BYTES_MAX)
        )
        file = self._files[-1] if self._files else None
        if file is None or file.end != start or file.end - file.start >= FILE_BYTES:
            file = _File(start, start)
        self._writing = file
        job = _WRITES.run(_write, file, segments, self._disk.directory, self._disk.reserved_bytes)
        job.add_done_callback(partial(self._written, file, start + sum(map(len, segments))))

    def _written(self, file: _File, end: int, job: asyncio.Future[None]) -> None:
        self._writing = None
        is_new = file.start == file.end
        if error := job.exception():
            self._disk.failed(error)
        elif not self._is_closed:
            if not self._files:
                _log.info("Memory is short: moving replica output to %s", self._disk.directory)
            self._disk.problem, self.is_crowded, file.end = "", False, end
            self.backlog.release(end)
        if is_new and file.start == file.end:
            _close(file)
        elif is_new:
            self._files.append(file)
        self.trim()
        if not self._is_closed:
            self._on_change()

    def read(self, offset: int) -> asyncio.Future[bytes]:
        """Read some bytes at `offset`, which is before `memory_start`. May raise OSError. O(files)

        The caller must not trim past `offset` until then.
        """
        file = next(one for one in self._files if one.start <= offset < one.end)
        assert file.handle is not None
        length = min(file.end - offset, READ_BYTES)
        return _READS.run(_read, file.handle.fileno(), offset - file.start, length)

    def trim(self) -> None:
        """Close the files that the backlog no longer needs."""
        while self._files and self._files[0] is not self._writing:
            if self._files[0].end > self.backlog.start and not self._is_closed:
                return
            _close(self._files.popleft())
        self.is_crowded &= bool(self._files)

    def measure(self) -> None:
        """Update `is_crowded` in the background. Call it regularly."""
        if self._files and self._files[-1].handle is not None and not self._is_measuring:
            self._is_measuring = True
            job = _READS.run(disk_space.free_bytes, self._files[-1].handle.fileno())
            job.add_done_callback(self._measured)

    def _measured(self, job: asyncio.Future[int]) -> None:
        self._is_measuring = False
        self.is_crowded = (
            bool(self._files) and not job.exception() and job.result() < FREE_BYTES_MIN
        )

    def close(self) -> None:
        self._is_closed = True
        self.trim()


def _close(file: _File) -> None:
    if file.handle is not None:
        _READS.post(file.handle.close)  # freeing a large file takes long


def _write(file: _File, segments: list[memoryview], directory: str, reserved_bytes: int) -> None:
    place = directory if file.handle is None else file.handle.fileno()
    if file.handle is None and disk_space.is_in_memory(directory):
        raise OSError(errno.ENOMEM, "its file system is in memory")
    if disk_space.free_bytes(place) - sum(map(len, segments)) < reserved_bytes:
        raise OSError(errno.ENOSPC, "too little disk space is left")
    if file.handle is None:
        file.handle = tempfile.TemporaryFile(buffering=0, prefix="temp-", dir=directory)  # noqa: SIM115
    at = file.end - file.start
    for segment in segments:
        while segment:
            written = os.pwrite(file.handle.fileno(), segment, at)
            segment, at = segment[written:], at + written
    os.fdatasync(file.handle.fileno())


def _read(descriptor: int, position: int, length: int) -> bytes:
    if not (data := os.pread(descriptor, length, position)):
        raise OSError(errno.EIO, "the file is truncated")
    return data
