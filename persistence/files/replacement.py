"""Replaces a set of files in a data directory atomically, for shardctl import and restore.

1. The change is prepared in dir/temp-replacement, while the old data stays untouched:

       files/      the new files, laid out as in dir
       obsolete    the paths to delete, each followed by a NUL byte

2. That folder is fsynced and renamed to dir/replacement-committed. This commits the change.
3. `finish` deletes the obsolete paths and installs the new files.

The last step is safe to repeat after a crash, and the server runs it before it reads any data.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from persistence.files.durable import (
    link_or_copy,
    put_in_place,
    sync_below,
    sync_directory,
    sync_file,
)
from persistence.files.owners import Owner, give_to, make_directories, service_owner
from persistence.files.ownership import owning

STAGED: Final = "temp-replacement"
COMMITTED: Final = "replacement-committed"
FILES: Final = "files"
OBSOLETE: Final = "obsolete"


@contextlib.contextmanager
def staging(directory: Path) -> Iterator[Path]:
    """Lock a data directory, and yield an empty folder in which to stage its new files.

    The files are discarded unless the block calls `commit`. Raises LayoutError, OSError.
    """
    make_directories(directory, service_owner(directory))
    with owning(directory):
        finish(directory)
        shutil.rmtree(directory / STAGED, ignore_errors=True)
        files = directory / STAGED / FILES
        files.mkdir(parents=True)
        try:
            yield files
        finally:
            shutil.rmtree(directory / STAGED, ignore_errors=True)


def commit(directory: Path, obsolete: Iterable[Path]) -> None:
    """Atomically delete the `obsolete` paths and move the staged files into `directory`.

    Call it inside a `with staging(directory)` block. Raises OSError.
    """
    staged = directory / STAGED
    names = (os.fsencode(path.relative_to(directory)) + b"\0" for path in obsolete)
    (staged / OBSOLETE).write_bytes(b"".join(names))
    give_to(staged, service_owner(directory))  # the server may have to finish this
    sync_below(staged)
    put_in_place(staged, directory / COMMITTED)
    finish(directory)


def finish(directory: Path) -> None:
    """Move the new files of a committed import or restore into `directory`, if there are any.

    The files that they make obsolete are deleted first. Raises OSError.
    """
    committed = directory / COMMITTED
    if not committed.is_dir():
        return
    for name in (committed / OBSOLETE).read_bytes().split(b"\0")[:-1]:
        _delete(directory / os.fsdecode(name))
    _install(committed / FILES, directory, service_owner(committed))
    put_in_place(committed, directory / STAGED)
    shutil.rmtree(directory / STAGED, ignore_errors=True)


def _delete(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
    if path.parent.is_dir():
        sync_directory(path.parent)


def _install(source: Path, target: Path, owner: Owner | None) -> None:
    """Install the staged file or tree `source` at `target`, and chown it to `owner`, if given.

    Files are linked rather than moved, so that an interrupted run can start over.
    """
    if source.is_dir():
        make_directories(target, owner)
        for path in source.iterdir():
            _install(path, target / path.name, owner)
        sync_directory(target)
    else:
        target.unlink(missing_ok=True)
        link_or_copy(source, target)
        give_to(target, owner)
        sync_file(target)
