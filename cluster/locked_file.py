"""Locks the cluster's nodes file against other servers, and replaces its contents atomically."""

from __future__ import annotations

import contextlib
import fcntl
import os
from pathlib import Path
from typing import Final

from persistence.files.durable import sync_directory

FILE_BYTES_MAX: Final = 1 << 24


class NodesFileError(Exception):
    """The nodes file cannot be used. The message gives the reason, for the server log."""


class LockedFile:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._directory = path.parent
        self._lock = -1

    def open(self) -> str:
        """Lock and read the file, creating it if necessary. Raises OSError, NodesFileError."""
        self._lock = _locked(self.path)
        with open(self._lock, encoding="utf-8", errors="replace", closefd=False) as file:
            return file.read(FILE_BYTES_MAX)

    def close(self) -> None:
        if self._lock >= 0:
            os.close(self._lock)
            self._lock = -1

    def replace(self, text: str) -> None:
        """Atomically and durably replace the file with `text`, keeping the lock. Raises OSError."""
        beside = f"{self.path}.tmp-{os.getpid()}"
        descriptor = -1
        try:
            # Lock before the rename, so that another server cannot take the lock in between.
            descriptor = _locked(beside, os.O_TRUNC)
            data = text.encode()
            while data:
                data = data[os.write(descriptor, data) :]
            os.fsync(descriptor)
            os.rename(beside, self.path)
        except BaseException:
            if descriptor >= 0:
                os.close(descriptor)
            with contextlib.suppress(OSError):
                os.unlink(beside)
            raise
        old, self._lock = self._lock, descriptor
        os.close(old)
        sync_directory(self._directory)


def _locked(path: Path | str, flags: int = 0) -> int:
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | flags, 0o644)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise NodesFileError("in use by another server") from None
    return descriptor
