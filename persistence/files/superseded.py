"""Moves an outdated snapshot into a superseded-<time> folder, instead of deleting it.

A data directory can hold two different snapshots: dir/dump.rdb, and the shards' own RDB files. The
caller decides which one is outdated.
"""

from __future__ import annotations

import contextlib
import filecmp
import os
import shlex
import shutil
import time
from pathlib import Path
from typing import Final

from persistence.files.copying import clone_file
from persistence.files.durable import sync_below, sync_directory
from persistence.files.group_file import remember_groups
from persistence.files.layout import MANIFEST, LayoutError, shard_folders
from persistence.files.snapshot_set import current_files, shard_files

PREFIX: Final = "superseded-"


def timestamp() -> str:
    """Return the TIME part of the name of a folder that keeps old data."""
    seconds, fraction = divmod(time.time_ns(), 10**9)
    stamp = time.strftime("%Y%m%d-%H%M%S", time.gmtime(seconds))
    return f"{stamp}.{fraction:09d}"


def _folder(directory: Path) -> Path:
    folder = directory / f"{PREFIX}{timestamp()}"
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


def keep_copy(directory: Path, name: str) -> Path:
    """Copy the snapshot to a superseded-* folder that a server can start from, and return that.

    The copies are hard links where possible, since a save replaces files and never changes them.
    An existing copy is reused. Raises OSError.
    """
    paths = [directory / name, *shard_files(directory, name)]
    with contextlib.suppress(LayoutError):  # with a damaged manifest, keep all there is
        if (directory / MANIFEST).exists():
            paths = current_files(directory, name)
    if paths != [directory / name]:
        paths.append(directory / MANIFEST)
    names = [str(path.relative_to(directory)) for path in paths if path.is_file()]
    for folder in directory.glob(f"{PREFIX}*"):
        if filecmp.cmpfiles(directory, folder, names)[0] == names:
            return folder
    folder = _folder(directory)
    try:
        for one in names:
            (folder / one).parent.mkdir(exist_ok=True)
            try:
                os.link((directory / one).resolve(), folder / one)
            except OSError:
                clone_file(directory / one, folder / one)
        sync_below(folder)
    except OSError:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    sync_directory(directory)
    return folder


def restoring(folder: Path, name: str) -> str:
    """Return the shell commands that put the snapshot in a superseded-* `folder` back."""
    file, commands = folder / name, []
    if (folder / MANIFEST).exists():
        file = folder / "merged.rdb"
        commands.append(["export", str(file), "--data", str(folder)])
    commands.append(["import", str(file), str(folder.parent), "--force"])
    return " && ".join(shlex.join(["shardctl", *one, "--dbfilename", name]) for one in commands)


def _interrupted(directory: Path, name: str) -> Path | None:
    """Return the superseded-* folder of an unfinished move of the shards' RDB files, or None.

    `set_aside_shards` leaves such a folder if it is interrupted. `name` is dbfilename.
    """
    left = [Path(MANIFEST), *(path.relative_to(directory) for path in shard_files(directory, name))]
    for folder in sorted(directory.glob(f"{PREFIX}*"), reverse=True):
        if shard_folders(folder) and not any((folder / path).exists() for path in left):
            return folder
    return None
