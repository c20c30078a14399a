"""Keeps all AOF files inside dir/appendonlydir when a server grows from one shard to several.

Several shards normally keep their AOFs in dir/shard-N. But a backup job that was set up for one
shard may copy only appendonlydir, and would miss them. So:

1. Before a second shard is added, `nest` moves the AOF and the slot map to the "nested root",
   dir/appendonlydir/shards. New shards put their AOFs there too.
2. If the server later starts with one shard, `unnest` moves the AOF back, where Redis can load it.

Each move first hard-links the files, so an open incr file stays in use. It then commits by
replacing the manifest in appendonlydir: `nest` writes a placeholder, and `unnest` a real manifest.
Because that file says where the AOF is, a copy of appendonlydir loads like the original.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from pathlib import Path
from typing import Final

from persistence.aof import log_layout, manifest
from persistence.aof.recency import ENDED
from persistence.aof.repair import FOLDER_PREFIX
from persistence.aof.signpost import NESTED_SIGNPOST, is_signpost
from persistence.aof.stored import AofName
from persistence.files.disk import make_directory, replace_file
from persistence.files.durable import put_in_place, sync_directory
from persistence.files.layout import LayoutError, shard_folders
from persistence.files.mode_file import MODE_FILE, remember_mode
from persistence.files.slot_files import LOGGED_MAP, MOVED_SLOTS, SLOT_MAP

STATE: Final = (SLOT_MAP, MOVED_SLOTS, LOGGED_MAP, ENDED, log_layout.BEGINS, log_layout.BEGUN)
"""The state files that describe an AOF, and must move with it."""


def can_nest(directory: Path, name: AofName) -> bool:
    """Return whether the AOF may be moved under appendonlydir/shards.

    Return False if the AOF is already in per-shard directories (dir/shard-N), because backup jobs
    expect it there. Also return False for a single-file AOF from before Redis 7.
    """
    return not (
        log_layout.has_shard_logs(directory, name.folder) or (directory / name.file).exists()
    )


def nest(directory: Path, name: AofName) -> None:
    """Move a single-shard server's AOF, if any, to appendonlydir/shards.

    No AOF manifest may change during the call. Raises OSError, possibly after the move has taken
    effect. So always check `log_layout.root_in` afterwards, and call `tidy` if the AOF has moved.
    """
    log, root = directory / name.folder, log_layout.nested_root(directory, name.folder)
    make_directory(log)
    log_layout.retire(directory, root)  # move aside any stale nested root
    staged = root.with_name(f"temp-{root.name}")
    shutil.rmtree(staged, ignore_errors=True)
    try:
        make_directory(staged)
        if files := _files_of(log, name):
            make_directory(staged / name.folder)
            _link(files, staged / name.folder)
        for one in STATE:  # copied, not linked, because appendonlydir may be another mount
            if (directory / one).exists():
                replace_file(staged / one, (directory / one).read_bytes())
        remember_mode(staged)
        sync_directory(staged)
        put_in_place(staged, root)
    except OSError:
        shutil.rmtree(staged, ignore_errors=True)
        raise
    seal(directory, name)


def nest_copy(directory: Path, name: AofName) -> Path:
    """Move the shards' AOFs in `directory` under appendonlydir/shards, and return that path.

    The move is not crash-safe, so `directory` must be a scratch copy. Raises OSError.
    """
    root = log_layout.nested_root(directory, name.folder)
    root.mkdir(parents=True)
    for path in (*shard_folders(directory), *(directory / one for one in STATE)):
        if path.exists():
            path.rename(root / path.name)
    shutil.copy(directory / MODE_FILE, root)
    seal(directory, name)
    return root


def seal(directory: Path, name: AofName) -> None:
    """Commit the AOF's move to appendonlydir/shards, so that startup loads it from there.

    `directory` is the data directory. Raises OSError.
    """
    for folder in shard_folders(directory):
        log_layout.retire(directory, folder / name.folder)  # an old AOF here would take precedence
    replace_file(manifest.path_of(directory / name.folder, name.file), NESTED_SIGNPOST)


def require_root(directory: Path, name: AofName) -> None:
    """Raise LayoutError if the AOF was moved to appendonlydir/shards and that directory is gone.

    This catches a copy of appendonlydir made without subdirectories. Also raises OSError.
    """
    path = manifest.path_of(directory / name.folder, name.file)
    root = log_layout.nested_root(directory, name.folder)
    if root.is_dir() or log_layout.has_shard_logs(directory, name.folder):
        return
    if is_signpost(path) and path.read_bytes() == NESTED_SIGNPOST:
        raise LayoutError(
            f"{root} is missing, and contained the AOF. Restore {path.parent} with its "
            "subdirectories, or move it away to start empty"
        )


def tidy(directory: Path, name: AofName) -> None:
    """Delete the files left at the AOF's old location by a move to appendonlydir/shards.

    Idempotent. Errors are ignored, since the leftovers only waste space.
    """
    root = log_layout.nested_root(directory, name.folder)
    with contextlib.suppress(OSError):
        for path in _files_of(directory / name.folder, name):
            twin = root / name.folder / path.name
            if twin.exists() and path.samefile(twin):
                path.unlink()
        for one in STATE:
            (directory / one).unlink(missing_ok=True)


def unnest(directory: Path, name: AofName) -> None:
    """Move a single shard's AOF from appendonlydir/shards back into appendonlydir, at startup.

    This undoes `nest`. It does nothing if several shards have AOFs. The caller must first finish or
    discard any interrupted resharding. Raises OSError.
    """
    log, root = directory / name.folder, log_layout.nested_root(directory, name.folder)
    source = manifest.path_of(root / name.folder, name.file)
    if log_layout.has_shard_logs(root, name.folder) or not source.exists() or is_signpost(source):
        return
    parts = [path for path in _files_of(root / name.folder, name) if path != source]
    for path in parts:
        (log / path.name).unlink(missing_ok=True)  # from an interrupted attempt
    _link(parts, log)
    if (root / MOVED_SLOTS).exists():  # it tells a restore which times the AOF covers
        replace_file(directory / MOVED_SLOTS, (root / MOVED_SLOTS).read_bytes())
    replace_file(log / source.name, source.read_bytes())
    log_layout.remove_pointer(directory)
    for kept in (*root.glob(log_layout.BEFORE), *root.glob(f"{FOLDER_PREFIX}*")):
        shutil.rmtree(directory / kept.name, ignore_errors=True)
        shutil.move(kept, directory)
    shutil.rmtree(root, ignore_errors=True)


def _files_of(log: Path, name: AofName) -> list[Path]:
    paths = sorted(log.iterdir())
    return [path for path in paths if path.name.startswith(name.file) and not is_signpost(path)]


def _link(paths: list[Path], target: Path) -> None:
    for path in paths:
        os.link(path, target / path.name, follow_symlinks=False)
    sync_directory(target)
