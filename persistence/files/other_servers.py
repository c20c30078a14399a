"""Detects that a data directory is in use by a server that does not lock the directory.

Redis, Valkey and shardis 0.3.0 take no such lock, so they are detected in two other ways:

- Their working directory is the data directory. /proc shows this, but only for processes in our
  own PID namespace.
- They keep their AOF open for writing, so Linux refuses us a read lease (F_SETLEASE) on that file.
  This works even if they run in another container.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import signal
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

PROCESSES: Final = Path("/proc")
SERVER_NAME: Final = re.compile(r"(shardis|redis|valkey|keydb)-server.*|dragonfly")
SHARD_NAME: Final = re.compile(r"shardis-s\d+")
PF_EXITING: Final = 4
NETWORK_FILE_SYSTEMS: Final = ("nfs", "cifs", "smb")
"""These file systems refuse leases even on files that are not open."""
RECENT_SECONDS: Final = 5.0
WATCH_SECONDS: Final = 1.1
"""How long a recently modified AOF is watched if a lease cannot tell whether it is open."""


@dataclass(frozen=True, slots=True)
class Process:
    pid: int
    name: str
    parent: int
    is_exiting: bool

    @property
    def path(self) -> Path:
        return PROCESSES / str(self.pid)

    def __str__(self) -> str:
        return f"{self.name}, pid {self.pid}"


def _process(pid: int) -> Process | None:
    """Look up a process, or return None if it has exited."""
    try:
        head, _, tail = (PROCESSES / f"{pid}/stat").read_text(errors="replace").rpartition(")")
        state, parent, _, _, _, _, flags, *_ = tail.split()
        # A zombie main thread is not enough: another thread may still be closing the files.
        if state in "ZX" and len(list((PROCESSES / f"{pid}/task").iterdir())) <= 1:
            return None
    except OSError, ValueError:
        return None
    return Process(pid, head.partition("(")[2], int(parent), bool(int(flags) & PF_EXITING))


def _lineage(pid: int) -> Iterator[int]:
    while process := _process(pid):
        yield pid
        pid = process.parent


def _processes() -> Iterator[Process]:
    pids = (int(path.name) for path in PROCESSES.glob("[0-9]*"))
    return filter(None, map(_process, pids))


def _servers() -> Iterator[Process]:
    """Yield the other server processes on this machine: shardis, Redis, Valkey, KeyDB or Dragonfly.

    Sentinels, and this process's ancestors and forks, are left out. O(processes)
    """
    own = set(_lineage(os.getpid()))
    has_forks = SERVER_NAME.fullmatch(getattr(_process(os.getpid()), "name", ""))
    for process in _processes():
        if not SERVER_NAME.fullmatch(process.name) or process.pid in own or process.is_exiting:
            continue
        with contextlib.suppress(OSError):
            is_fork = has_forks and process.parent == os.getpid()
            if not is_fork and b"[sentinel]" not in (process.path / "cmdline").read_bytes():
                yield process


def server_in(directory: Path, data: Iterable[Path], *, unlocked_only: bool = False) -> str:
    """Describe a server whose working directory is `directory`, or return "" if there is none.

    Another user's server whose working directory cannot be read counts if that user owns one of the
    `data` files. With `unlocked_only`, ignore servers that have locked `directory`.
    """
    for process in _servers():
        try:
            if os.path.samefile(process.path / "cwd", directory) and not (
                unlocked_only and _has_open(process, directory)  # assume that open means locked
            ):
                return f"a server ({process})"
        except PermissionError:
            user = _owner(process.path / "task")
            if user not in (None, os.geteuid()) and user in map(_owner, data):
                return f"a server of the user who owns its files ({process})"
        except OSError:  # the process has exited
            continue
    return ""


def _owner(path: Path) -> int | None:
    try:
        return path.stat().st_uid
    except OSError:
        return None


def _has_open(process: Process, directory: Path) -> bool:
    for descriptor in (process.path / "fd").iterdir():
        with contextlib.suppress(OSError):
            if os.path.samefile(descriptor, directory):
                return True
    return False


def is_any_exiting() -> bool:
    """Return whether any server or shard process is still exiting.

    A killed server keeps its files open until the kernel has freed its memory.
    """
    return any(
        one.is_exiting and (SERVER_NAME.fullmatch(one.name) or SHARD_NAME.fullmatch(one.name))
        for one in _processes()
    )


def aof_in_use(paths: Iterable[Path], *, may_wait: bool) -> Path | None:
    """Return one of `paths` that some process is writing, or None if none is detected.

    `may_wait` allows slower checks, which may fork or sleep for WATCH_SECONDS, when the quick check
    is inconclusive.
    """
    doubtful: dict[Path, int] = {}
    for path in paths:
        with contextlib.suppress(OSError):
            if is_open := _is_open_for_writing(path, may_fork=may_wait):
                return path
            if is_open is None and abs(time.time() - path.stat().st_mtime) < RECENT_SECONDS:
                doubtful[path] = _current_size(path)
    if doubtful and may_wait:
        # Leases gave no answer for these recently modified files, so see whether they grow.
        time.sleep(WATCH_SECONDS)
        for path, size in doubtful.items():
            with contextlib.suppress(OSError):
                if _current_size(path) != size:
                    return path
    return None


def _current_size(path: Path) -> int:
    with path.open("rb") as file:  # NFS revalidates its cached attributes on open
        return os.fstat(file.fileno()).st_size


def _is_open_for_writing(path: Path, *, may_fork: bool) -> bool | None:
    """Return whether any process has the file open for writing, or None if unknown.

    `may_fork` lets root check another user's file from a child process. Raises OSError.
    """
    with path.open("rb") as file:
        status = os.fstat(file.fileno())
        problem = _take_lease(file.fileno())  # fails with EAGAIN if there is a writer
        if problem == errno.EACCES and may_fork and os.geteuid() == 0:
            # Leasing another user's file needs CAP_LEASE, which root usually lacks in a container.
            problem = _take_lease_as(status.st_uid, file.fileno())
    if not problem:
        return False
    return True if problem == errno.EAGAIN and not _is_remote(status) else None


def _take_lease(descriptor: int) -> int:
    """Take a read lease, which lasts until the file is closed. Return an errno, or 0 on success."""
    try:
        # A writer that opens the file signals us. Use SIGURG, as the default SIGIO is fatal.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError as error:
        return error.errno or errno.EINVAL
    return 0


def _take_lease_as(owner: int, descriptor: int) -> int:
    """Take a read lease on a file, in a child process that runs as user ID `owner`.

    Return 0 on success, or an errno.
    """
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    problem = errno.EACCES
    try:
        os.seteuid(owner)
        problem = _take_lease(descriptor)
    finally:
        os._exit(problem)


def _is_remote(status: os.stat_result) -> bool:
    device = f"{os.major(status.st_dev)}:{os.minor(status.st_dev)}"
    mounts = (PROCESSES / "self/mountinfo").read_text(errors="replace").splitlines()
    return any(
        line.split()[2] == device and line.partition(" - ")[2].startswith(NETWORK_FILE_SYSTEMS)
        for line in mounts
    )
