"""Atomic file replacement and fsync helpers."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

_steps = 0


def completed_steps() -> int:
    """Return how many fsyncs and other counted disk operations this process has completed.

    The watchdog uses the count to tell a slow disk from a hung one.
    """
    return _steps


def count_step() -> None:
    global _steps
    _steps += 1


def _fsync(descriptor: int) -> None:
    os.fsync(descriptor)
    count_step()


def replace_file(path: Path, text: str) -> None:
    """Replace a small file atomically. Raises OSError."""
    put_in_place(write_beside(path, text), path)


def write_beside(path: Path, text: str, mode: int = 0o666) -> Path:
    """Write and fsync `text` in a temporary file beside `path`, and return that file's path.

    Raises OSError.
    """
    temporary = path.with_name(f"temp-{path.name}")
    with open(temporary, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
        file.write(text.encode())
        file.flush()
        _fsync(file.fileno())
    return temporary


def put_in_place(temporary: Path, path: Path) -> None:
    """Durably rename an already fsynced file or directory to `path`. Raises OSError."""
    os.rename(temporary, path)
    sync_directory(path.parent)


def sync_directory(path: Path | str) -> None:
    """Fsync a directory, to make changes to its entries durable. Raises OSError."""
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
    """Fsync a file by path. Raises OSError."""
    with path.open("rb") as file:
        _fsync(file.fileno())


def sync_below(directory: Path) -> None:
    """Fsync a directory tree. O(bytes). Raises OSError."""
    for folder, _, names in os.walk(directory):
        for name in names:
            sync_file(Path(folder, name))
        sync_directory(Path(folder))


def link_or_copy(source: Path | str, target: Path | str) -> None:
    """Hard-link an immutable file, following symlinks. Raises OSError.

    Falls back to a copy if linking fails, as it does across file systems.
    """
    path = os.path.realpath(source)
    try:
        os.link(path, target)
    except OSError:
        shutil.copy2(path, target)
