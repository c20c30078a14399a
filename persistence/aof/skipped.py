"""Keeps a copy of an AOF that a start has skipped, because any later rewrite would replace it.

The copy, dir/skipped-aof-TIME, has the layout of a backup. Its files are hard links where possible,
so it takes no space until the original is replaced. An AOF that a snapshot replaces is kept in the
same way, as dir/superseded-TIME.
"""

from __future__ import annotations

import contextlib
import filecmp
import shutil
from pathlib import Path
from typing import Final

from persistence.files.durable import link_or_copy, put_in_place, replace_file, sync_below
from persistence.files.layout import shard_folders
from persistence.files.slot_files import LOGGED_MAP, SLOT_MAP, stored_map
from persistence.files.superseded import timestamp

PREFIX: Final = "skipped-aof-"
STAGED: Final = "temp-skipped-aof"


def copies_bytes(directory: Path) -> int:
    """Return the size of all copies in `directory`. A file that several share counts once."""
    sizes = {}
    with contextlib.suppress(OSError):  # one is being deleted
        for path in directory.glob(f"{PREFIX}*/**/*"):
            if path.is_file():
                sizes[path.stat().st_ino] = path.stat().st_size
    return sum(sizes.values())


def keep_copy(directory: Path, root: Path, folder: str, prefix: str = PREFIX) -> Path:
    """Copy the AOF under `root` to a new folder in `directory`, and return that. Raises OSError.

    `folder` is appenddirname. An existing copy is reused.
    """
    if copy := find_copy(directory, root, folder, prefix):
        return copy
    staged = directory / STAGED
    shutil.rmtree(staged, ignore_errors=True)
    try:
        link_aof(root, folder, staged)
        sync_below(staged)
        put_in_place(staged, copy := directory / f"{prefix}{timestamp()}")
    finally:
        shutil.rmtree(staged, ignore_errors=True)
    return copy


def link_aof(root: Path, folder: str, target: Path) -> None:
    """Put the AOF under `root` and its slot map into `target`, laid out as a backup."""
    target.mkdir(exist_ok=True)
    for name in _files(root, folder):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        link_or_copy(root / name, target / name)
    logged = root / LOGGED_MAP
    if slots := logged.read_text("utf-8") if logged.exists() else stored_map(root):
        replace_file(target / SLOT_MAP, slots)


def drop_copy(directory: Path, root: Path, folder: str) -> None:
    """Delete the copy of an AOF that is now being loaded. Raises OSError.

    Otherwise the files that it shares would have to be copied before the server appends to them.
    """
    if copy := find_copy(directory, root, folder):
        shutil.rmtree(directory / STAGED, ignore_errors=True)
        shutil.rmtree(copy.rename(directory / STAGED))


def find_copy(directory: Path, root: Path, folder: str, prefix: str = PREFIX) -> Path | None:
    """Return the folder in `directory` that has the same AOF as `root`, if there is one."""
    names = _files(root, folder)
    for copy in directory.glob(f"{prefix}*") if names else ():
        if _files(copy, folder) == names and filecmp.cmpfiles(root, copy, names)[0] == names:
            return copy
    return None


def _files(root: Path, folder: str) -> list[str]:
    paths = (path for one in (root, *shard_folders(root)) for path in (one / folder).glob("*"))
    return sorted(str(path.relative_to(root)) for path in paths if path.is_file())
