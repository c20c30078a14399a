"""Atomic file replacement and fsync helpers."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

_steps = 0


def completed_steps() -> int:
    """Grows with each fsync of this process, which tells a slow disk from a hung one."""
    return _steps


def note_step() -> None:
    global _steps
    _steps += 1


def _fsync(descriptor: int) -> None:
    os.fsync(descriptor)
    note_step()


def replace_file(path: Path, text: str) -> None:
    """Write a small file so that it is there as a whole or not at all. Raises OSError."""
    put_in_place(write_beside(path, text), path)


def write_beside(path: Path, text: str) -> Path:
    """Have what is to take the place of a file on the disk. Raises OSError."""
    temporary = path.with_name(f"temp-{path.name}")
    with temporary.open("wb") as file:
        file.write(text.encode())
        file.flush()
        _fsync(file.fileno())
    return temporary


def put_in_place(temporary: Path, path: Path) -> None:
    """Let what `write_beside` has written be the file. Raises OSError."""
    os.rename(temporary, path)
    sync_directory(path.parent)


def sync_directory(path: Path | str) -> None:
    """Make names that have changed there last. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _fsync(descriptor)
    except OSError as error:
        # Some file systems cannot fsync a directory. Redis ignores the same two errors.
        if error.errno not in (errno.EINVAL, errno.EBADF):
            raise
    finally:
        os.close(descriptor)


def sync_file(path: Path) -> None:
    """Make what somebody has written there last. Raises OSError."""
    with path.open("rb") as file:
        _fsync(file.fileno())


def sync_below(directory: Path) -> None:
    """Make all files of a directory last, and of those in it. O(bytes). Raises OSError."""
    for folder, _, names in os.walk(directory):
        for name in names:
            sync_file(Path(folder, name))
        sync_directory(Path(folder))


def link_or_copy(source: Path | str, target: Path | str) -> None:
    """Have a file that changes no more there, too: itself, not a link that leads to it.

    It is copied if it can't have two names, as on two file systems. Raises OSError.
    """
    path = os.path.realpath(source)
    try:
        os.link(path, target)
    except OSError:
        shutil.copy2(path, target)
