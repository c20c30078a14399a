"""Locks a data directory, so that only one server or tool uses it at a time.

The lock is a flock(2) on the directory itself. It needs no lock file, works across users and
containers, and is released when its process exits. It is exclusive, except that servers without
persistence take a shared lock.

Some servers, such as Redis, take no lock. persistence/files/other_servers detects those.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from persistence.files import other_servers
from persistence.files.layout import MANIFEST, LayoutError

GRACE_SECONDS: Final = 1.0
"""How long to wait for a stopping server's router, which outlives its shards and its clients."""
EXIT_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.1


class DirectoryInUse(LayoutError):
    def __init__(self, directory: Path, user: str) -> None:
        super().__init__(f"{directory} is in use by {user}")


@dataclass(frozen=True, slots=True)
class Patterns:
    """Glob patterns that find the RDB and AOF files in a data directory.

    The three fields match dbfilename, appenddirname and appendfilename.
    """

    snapshot: str = "*.rdb"
    folder: str = "*"
    file: str = "*.aof"

    @classmethod
    def exactly(cls, *names: str) -> Patterns:
        return cls(*map(glob.escape, names))

    def aof_files(self, directory: Path) -> list[Path]:
        incr = f"{self.folder}/*.incr.aof"
        return _matching(directory, self.file, incr, f"shard-*/{incr}")

    def snapshot_files(self, directory: Path) -> list[Path]:
        return _matching(directory, self.snapshot, MANIFEST)


ANY_NAMES: Final = Patterns()


def _matching(directory: Path, *patterns: str) -> list[Path]:
    found = (name for one in patterns for name in glob.glob(one, root_dir=directory))
    return [directory / name for name in found if os.path.isfile(directory / name)]


def _identity(directory: Path) -> tuple[int, int] | None:
    try:
        status = directory.stat()
    except OSError:
        return None
    return status.st_dev, status.st_ino


class DirectoryLocks:
    """The locks that one process holds on data directories.

    A lock stays valid if its directory is renamed.
    """

    def __init__(self) -> None:
        self._held: dict[tuple[int, int] | None, tuple[int, bool]] = {}  # descriptor, is exclusive
        self._earlier: set[tuple[int, int]] = set()  # directories where our AOF may still be open

    def claim(
        self, directory: Path, names: Patterns, *, exclusive: bool, may_wait: bool = True
    ) -> None:
        """Lock a data directory, and check that no server (such as Redis) uses it without a lock.

        `names` finds the data files to check. With `may_wait`, give a server that is exiting time
        to finish. Raises DirectoryInUse.
        """
        identity = _identity(directory)
        held = self._held.get(identity)
        if identity is None or (held and held[1] >= exclusive):
            return
        pauses = _pauses(GRACE_SECONDS)
        while not self.lock(directory, exclusive=exclusive):
            if not (may_wait and next(pauses, False)):
                user = other_servers.server_in(directory, ())
                raise DirectoryInUse(directory, user or "another server, or by shardctl")
        aof = [] if identity in self._earlier else names.aof_files(directory)
        data = [*aof, *names.snapshot_files(directory)]
        pauses = _pauses(2 * GRACE_SECONDS)  # outlasts a server that has lost the race for the lock
        while user := _unlocked_user(directory, aof, data, exclusive=exclusive, may_wait=may_wait):
            if not (may_wait and next(pauses, False)):
                self._release(identity)
                if held:
                    self.lock(directory, exclusive=False)
                raise DirectoryInUse(directory, user)
        if exclusive:
            self._earlier.add(identity)

    def lock(self, directory: Path, *, exclusive: bool) -> bool:
        """Take an exclusive or shared flock on a directory, without waiting.

        Return False only if another lock conflicts; other errors are ignored. An exclusive lock
        that is already held stays exclusive.
        """
        identity = _identity(directory)
        held = self._held.get(identity)
        if held and held[1] >= exclusive:
            return True
        try:
            descriptor = held[0] if held else os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        except OSError:  # the code that uses the files will report the error
            return True
        self._held[identity] = descriptor, exclusive
        try:
            fcntl.flock(descriptor, (fcntl.LOCK_EX if exclusive else fcntl.LOCK_SH) | fcntl.LOCK_NB)
        except BlockingIOError:
            self._release(identity)
            if held:  # a failed upgrade to exclusive drops the shared lock
                self.lock(directory, exclusive=False)
            return False
        except OSError:
            pass  # some file systems have no locks
        return True

    def keep_only(self, directories: Iterable[Path] = ()) -> None:
        for identity in set(self._held) - set(map(_identity, directories)):
            self._release(identity)

    def _release(self, identity: tuple[int, int] | None) -> None:
        if held := self._held.pop(identity, None):
            os.close(held[0])


def _pauses(seconds: float) -> Iterator[bool]:
    """Pace a retry loop: sleep briefly and yield True, until `seconds` have passed.

    The countdown restarts whenever a server process is seen exiting, up to a total of
    EXIT_SECONDS_MAX.
    """
    began = quiet_since = time.monotonic()
    while (now := time.monotonic()) - began < EXIT_SECONDS_MAX:
        if other_servers.is_any_exiting():
            quiet_since = now  # a killed server keeps its files open until it is gone
        elif now - quiet_since >= seconds:
            return
        time.sleep(POLL_SECONDS)
        yield True


def _unlocked_user(
    directory: Path, aof: list[Path], data: list[Path], *, exclusive: bool, may_wait: bool
) -> str:
    # A shared lock tolerates another server if there are no data files, as it may not persist any.
    if (exclusive or data) and (
        user := other_servers.server_in(directory, data, unlocked_only=not exclusive)
    ):
        return user
    path = other_servers.aof_in_use(aof, may_wait=may_wait)
    return f"a server that is writing {path.relative_to(directory)}" if path else ""


@contextlib.contextmanager
def owning(directory: Path) -> Iterator[None]:
    """Lock a stopped server's directory while a tool modifies it. Raises DirectoryInUse."""
    locks = DirectoryLocks()
    try:
        locks.claim(directory, ANY_NAMES, exclusive=True)
        yield
    finally:
        locks.keep_only()
