"""Manages the private directory that holds a running server's IPC sockets.

The owning process keeps a file in the directory locked. If a killed server leaves its directory
behind, the next server to start finds that file unlocked and removes the directory.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

PREFIX: Final = "shardis-"
UNLOCKED_PREFIX: Final = "shardis."
"""The name prefix of a directory that is being created and is not locked yet."""
UNLOCKED_SECONDS_MAX: Final = 60
LOCK: Final = "lock"
PATH_BYTES_MAX: Final = 60
"""The length limit for the parent directory's path.

A Unix socket path is limited to 107 bytes, including the directory's and the socket's names.
"""


class PrivateDirectory:
    """The directory for a server's IPC sockets. It has mode 0700, and is locked while in use.

    If something deletes it, `ensure` recreates it at the same path.
    """

    def __init__(self, base: str) -> None:
        self.path = os.path.join(base, f"{PREFIX}{os.getpid()}-{os.urandom(4).hex()}")
        self._locks = contextlib.ExitStack()
        self._identity: os.stat_result | None = None
        self._loading_flag = ""

    def ensure(self) -> bool:
        """Create the directory or its lock file if either is missing. Raises OSError.

        Return whether anything had to be created.
        """
        if not self._is_ours():
            self._create()
        elif os.path.exists(os.path.join(self.path, LOCK)):
            return False
        else:  # the directory exists, but its lock file was deleted
            self._lock_file(self.path)
        self._write_flag()
        return True

    def set_loading(self, port: int | None) -> None:
        """Create the marker file loading-PORT in the directory, or remove it if `port` is None.

        The file lets a health check see that the server is loading, even without a password. Over a
        connection, such a check would only get NOAUTH.
        """
        with contextlib.suppress(OSError):
            os.unlink(self._loading_flag)
        self._loading_flag = "" if port is None else os.path.join(self.path, f"loading-{port}")
        self._write_flag()

    def close(self) -> None:
        if self._is_ours():
            _remove(self.path)
        self._locks.close()

    def _is_ours(self) -> bool:
        try:
            return self._identity is not None and os.path.samestat(
                os.lstat(self.path), self._identity
            )
        except OSError:
            return False

    def _create(self) -> None:
        base = os.path.dirname(self.path)
        unlocked = os.path.join(base, f"{UNLOCKED_PREFIX}{os.getpid()}-{os.urandom(4).hex()}")
        self._identity = None
        self._locks.close()
        os.makedirs(unlocked, 0o700)
        try:
            # Take the locks under a temporary name, so that other servers do not remove the
            # directory as abandoned. Locking the directory itself keeps /tmp cleaners away.
            self._lock_file(unlocked)
            with contextlib.suppress(OSError):  # NFS cannot lock directories
                self._lock(unlocked, os.O_RDONLY | os.O_DIRECTORY)
            self._identity = os.stat(unlocked)
            os.rename(unlocked, self.path)  # never adopts a directory that someone else made
        finally:
            _remove(unlocked)

    def _lock_file(self, directory: str) -> None:
        self._lock(os.path.join(directory, LOCK), os.O_CREAT | os.O_RDWR)

    def _lock(self, path: str, flags: int) -> None:
        descriptor = os.open(path, flags, 0o600)
        self._locks.callback(os.close, descriptor)
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def _write_flag(self) -> None:
        if self._loading_flag:
            with contextlib.suppress(OSError):
                Path(self._loading_flag).touch()


@contextlib.contextmanager
def private_directory() -> Iterator[PrivateDirectory]:
    """Create the directory for the server's IPC sockets, and remove it after the `with` block."""
    base = _base()
    _remove_abandoned(base)
    with contextlib.closing(PrivateDirectory(base)) as directory:
        directory.ensure()
        yield directory


def _base() -> str:
    """Choose where to create the server's socket directory: the first writable one of four.

    XDG_RUNTIME_DIR comes late: it is removed at logout, and only root can recreate it. /dev/shm is
    for a container with a read-only root file system.
    """
    for name in (os.environ.get("TMPDIR"), "/tmp", os.environ.get("XDG_RUNTIME_DIR"), "/dev/shm"):
        base = os.path.abspath(name) if name else ""
        if len(os.fsencode(base)) <= PATH_BYTES_MAX and os.access(base, os.W_OK | os.X_OK):
            return base
    return "/tmp"


def _remove_abandoned(base: str) -> None:
    with contextlib.suppress(OSError):
        for entry in os.scandir(base):
            # Skip entries that vanish or cannot be read, and continue with the rest.
            with contextlib.suppress(OSError):
                _remove_if_abandoned(entry)


def _remove_if_abandoned(entry: os.DirEntry[str]) -> None:
    unlocked = entry.name.startswith(UNLOCKED_PREFIX)
    if not (unlocked or entry.name.startswith(PREFIX)):
        return
    if not entry.is_dir(follow_symlinks=False):
        return
    found = entry.stat(follow_symlinks=False)
    if found.st_uid != os.getuid():
        return
    if unlocked:
        if time.time() - found.st_mtime > UNLOCKED_SECONDS_MAX:
            _remove(entry.path)
        return
    lock = os.open(os.path.join(entry.path, LOCK), os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # fails if its server is still running
        _remove(entry.path)
    finally:
        os.close(lock)


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        for entry in os.scandir(path):
            os.unlink(entry.path)
        os.rmdir(path)
