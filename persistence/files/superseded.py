"""Moves an outdated snapshot into a superseded-<time> folder, instead of deleting it.

A data directory can hold two different snapshots: dir/dump.rdb, and the shards' own RDB files. The
caller decides which one is outdated.
"""

from __future__ import annotations

import shutil
import time
from pathlib import Path
from typing import Final

from persistence.files.durable import sync_below, sync_directory
from persistence.files.group_file import remember_groups
from persistence.files.layout import MANIFEST, shard_folders
from persistence.files.snapshot_set import shard_files

PREFIX: Final = "superseded-"


def _folder(directory: Path) -> Path:
    seconds, fraction = divmod(time.time_ns(), 10**9)
    stamp = time.strftime("%Y%m%d-%H%M%S", time.gmtime(seconds))
    folder = directory / f"{PREFIX}{stamp}.{fraction:09d}"
    folder.mkdir(exist_ok=True)
    return folder


def set_aside_plain(directory: Path, name: str) -> Path:
    """Move the RDB file `name` into a new subfolder of `directory`, and return its new path.

    The subfolder is named `superseded-<time>`. Raises OSError.
    """
    folder = _folder(directory)
    try:
        (directory / name).rename(folder / name)
    except OSError:
        folder.rmdir()
        raise
    sync_directory(folder)
    sync_directory(directory)
    return folder / name


def set_aside_shards(directory: Path, name: str) -> Path:
    """Move the files shard-N/`name` and their manifest to a superseded-* folder, and return it.

    A server can start from that folder. If the move is interrupted, calling this again finishes it.
    Raises OSError.
    """
    remember_groups(directory)
    (directory / MANIFEST).stat()  # raise if there is no manifest, and so nothing to move
    folder = _interrupted(directory, name) or _folder(directory)
    for path in shard_files(directory, name):
        (folder / path.parent.name).mkdir(exist_ok=True)
        shutil.move(path, folder / path.parent.name / name)  # shard-N may be another mount
        sync_below(folder / path.parent.name)
        sync_directory(path.parent)
    (directory / MANIFEST).rename(folder / MANIFEST)  # last, so that a retry can finish the move
    sync_directory(folder)
    sync_directory(directory)
    return folder


def _interrupted(directory: Path, name: str) -> Path | None:
    """Return the superseded-* folder of an unfinished move of the shards' RDB files, or None.

    `set_aside_shards` leaves such a folder if it is interrupted. `name` is dbfilename.
    """
    left = [Path(MANIFEST), *(path.relative_to(directory) for path in shard_files(directory, name))]
    for folder in sorted(directory.glob(f"{PREFIX}*"), reverse=True):
        if shard_folders(folder) and not any((folder / path).exists() for path in left):
            return folder
    return None
