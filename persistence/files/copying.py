"""Copies data files and breaks hard links, so that a write to one copy never changes another."""

from __future__ import annotations

import fcntl
import logging
import os
import shutil
from functools import partial
from pathlib import Path
from typing import Final

from persistence.files.durable import put_in_place, sync_file

FICLONE: Final = 0x40049409

logger = logging.getLogger("shardis")


def clone_file(source: Path, target: Path) -> None:
    """Copy a file and its mode, less the umask, as a reflink if possible. Raises OSError."""
    create = partial(os.open, mode=source.stat().st_mode & 0o666)
    with source.open("rb") as old, open(target, "xb", opener=create) as new:
        try:
            fcntl.ioctl(new, FICLONE, old.fileno())
        except OSError:
            shutil.copyfileobj(old, new)


def unshare(path: Path | str | bytes) -> None:
    """Replace a hard-linked file with a copy, before it is changed in place. Raises OSError.

    Backups made by earlier releases, and copies made with `cp -l`, share files with a live server.
    """
    if not _is_shared(path):
        return
    file = Path(os.fsdecode(path)).resolve()
    logger.info("Copying %s before changing it, because it has other hard links", file)
    temporary = file.with_name(f"temp-unshared-{file.name}")
    try:
        temporary.unlink(missing_ok=True)
        clone_file(file, temporary)
        sync_file(temporary)
        put_in_place(temporary, file)
    finally:
        temporary.unlink(missing_ok=True)


def unlink_if_shared(path: Path | str | bytes) -> None:
    """Unlink `path` if the file has other hard links. Raises OSError.

    Call this before opening `path` with O_TRUNC, which would otherwise empty those links too.
    """
    if _is_shared(path):
        os.unlink(path)


def _is_shared(path: Path | str | bytes) -> bool:
    return os.path.isfile(path) and os.stat(path).st_nlink > 1
