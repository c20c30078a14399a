"""Keeps backup objects in a local directory (the spool) until they are uploaded.

The queue survives a crash.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import itertools
import os
import tempfile
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import xxhash

from persistence.files.durable import put_in_place, sync_file
from shardctl.backup.archive.objects import GROUP, Branch, Ended, Entry, Snapshot, compress, parse
from shardctl.backup.archive.stores import PARTIAL, ArchiveError
from shardctl.common.spool import Spool, SpoolFile

OBJECTS_MAX: Final = 50_000
SNAPSHOT_SHARE: Final = 0.9
"""The fraction of the spool that a snapshot may fill. The rest is reserved for the stream."""


class SpoolFull(OSError):
    """There is no room for more data in the spool, the local directory of pending uploads.

    `errno` is set if the disk is full, and None if the spool has reached its own limit.
    """


class UploadQueue(Spool):
    """A queue of backup objects that are waiting to be uploaded, stored as local files.

    Its directory is created in `parent`, or in the system's temporary directory. Files that an
    earlier process left there for the same `destination` are queued again.
    """

    def __init__(self, parent: Path | None, destination: str, bytes_max: int) -> None:
        key = f"shardis-spool-{os.getuid()}-{xxhash.xxh3_64_hexdigest(os.fsencode(destination))}"
        for slot in itertools.count():
            path = Path(parent or tempfile.gettempdir(), f"{key}-{slot}")
            path.mkdir(0o700, parents=True, exist_ok=True)
            if path.lstat().st_uid != os.getuid():
                raise ArchiveError(f"{path} belongs to another user")
            self._descriptor = os.open(path, os.O_RDONLY)
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            os.close(self._descriptor)
        full = f"the spool {path} is full (see --spool-size)"
        super().__init__(path, bytes_max, lambda: SpoolFull(full))
        self.snapshots: deque[Entry] = deque()
        self.stream: deque[Entry] = deque()  # separate, so it never waits for a large snapshot
        for partial in path.glob(f"{PARTIAL}*"):
            partial.unlink()
        for entry in parse(sorted(os.listdir(self.path))):
            self.add_bytes((path / entry.name).stat().st_size)  # even beyond the limit
            self._enqueue(entry)
        self.group = next((one.name for one in path.glob(f"{GROUP}*")), "")
        if not len(self):
            self.set_group("")

    def __len__(self) -> int:
        return len(self.snapshots) + len(self.stream)

    def close(self) -> None:
        if not len(self):
            with contextlib.suppress(OSError):  # the directory may not be empty
                self.set_group("")
                self.path.rmdir()
        os.close(self._descriptor)

    def set_group(self, name: str) -> None:
        """Record on disk which server the queued files came from, for the next backup process.

        `name` identifies the server or its Sentinel group, as `group-HASH`. "" clears the record.
        """
        if name:
            (self.path / name).touch()
        if self.group not in ("", name):
            (self.path / self.group).unlink()
        self.group = name

    def require_room(self, size: int, share: float) -> None:
        if len(self) >= OBJECTS_MAX:
            raise self._overflow()
        super().require_room(size, share)

    def stage(self, stem: str, chunks: Iterable[bytes], share: float = 1.0) -> Entry:
        """Compress `chunks` into a local file whose name starts with `stem`, and return its entry.

        Pass the entry to `commit` to queue it for upload. A crash before that discards the file.

        Raises SpoolFull if the disk is full, or if the queue would exceed the fraction `share` of
        its size limit. Raises OSError for other failures.
        """
        try:
            file = SpoolFile(self, f"{PARTIAL}{stem}", share)
            try:
                with contextlib.closing(file):
                    (entry,) = parse([compress(stem, chunks, file.append)])
                sync_file(file.path)
                file.path.rename(self._staged(entry))
                self.add_bytes(file.offset)
            finally:
                file.path.unlink(missing_ok=True)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise SpoolFull(error.errno, error.strerror, str(self.path)) from None
            raise
        return entry

    def commit(self, entry: Entry) -> None:
        if (self.path / entry.name).exists():
            self.discard(entry)
        else:
            put_in_place(self._staged(entry), self.path / entry.name)
            self._enqueue(entry)

    def discard(self, entry: Entry) -> None:
        self._delete(self._staged(entry))

    def write_record(self, record: Branch | Ended) -> None:
        (self.path / record.name).touch()
        self._enqueue(record)

    def release(self, queue: deque[Entry]) -> None:
        """Remove the first pending upload from `queue`, and delete its local file."""
        self._delete(self.path / queue[0].name)
        queue.popleft()

    def _staged(self, entry: Entry) -> Path:
        return self.path / f"{PARTIAL}{entry.name}"

    def _delete(self, path: Path) -> None:
        self.add_bytes(-path.stat().st_size)
        path.unlink()

    def _enqueue(self, entry: Entry) -> None:
        (self.snapshots if isinstance(entry, Snapshot) else self.stream).append(entry)
