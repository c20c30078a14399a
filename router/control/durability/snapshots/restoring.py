"""Decides whether startup loads the shards' own RDB files or the single file dir/dbfilename.

A server with several shards normally loads one RDB file per shard. To restore a backup, an operator
puts it at dir/dbfilename, and the next start loads that file instead. The shards' files stay in
place until the backup has loaded, so a corrupt backup changes nothing.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

from persistence.directory import deleted_copy
from persistence.files import merged_copy, snapshot_set, superseded
from persistence.files.layout import LayoutError, read_manifest
from persistence.files.merged_copy import Standing
from router.common.log import logger
from router.control.durability.snapshots.merge_job import TEMPORARY

MOVED: Final = "Moved the previous snapshot to %s. Delete it if you do not need it"


def settle_copy(directory: Path, name: str) -> None:
    """At startup, move the RDB file directory/name aside if the shards' RDB files supersede it.

    The file stays if startup will load it, as with a backup that an operator has just restored. It
    also stays if this server created it by merging the shards' files.
    """
    path = directory / name
    try:
        for left in directory.glob(TEMPORARY.format("*")):
            left.unlink()
        manifest = read_manifest(directory)
        if manifest is None or not merged_copy.has_shard_files(directory, name, manifest):
            return
        standing = merged_copy.standing(directory, name, manifest)
        if standing is Standing.RESTORED:
            return
        if standing is Standing.OLDER:
            logger.warning(
                "Ignoring %s, which is this server's copy of an earlier snapshot. To load it "
                "anyway, use shardctl import --force",
                path,
            )
        elif standing in (Standing.SUPERSEDED, Standing.UNRECORDED):
            logger.warning(
                "Ignoring %s, which is not known to be newer than the snapshot in the shard "
                "directories. To load it instead, stop the server and use shardctl import --force",
                path,
            )
            logger.warning("Moved %s to %s", path, superseded.set_aside_plain(directory, name))
        # Record the file's hash, or its absence, to recognize a backup that is put there later.
        merged_copy.record_present(directory, name, manifest)
    except LayoutError:
        pass  # the code that loads the snapshot reports it
    except OSError as error:
        logger.warning("Cannot check or update %s: %s", path, error)


def begin_restore(directory: Path, name: str) -> bool:
    """Return whether to load the RDB file directory/name instead of the shards' own RDB files.

    That is the case if an operator has put a backup there, or if the file is the fallback for
    incomplete shard files. Return False if there is no per-shard snapshot at all. Raises
    LayoutError, OSError.
    """
    if is_restored := snapshot_set.is_restored(directory, name):
        logger.warning(
            "Loading %s instead of the snapshot in the shard directories, which it has replaced",
            directory / name,
        )
    elif read_manifest(directory) is None and (directory / name).is_file():
        logger.info("Loading %s", directory / name)
    return is_restored


def finish_restore(directory: Path, name: str) -> None:
    """Move the shards' old snapshot files to a superseded-* folder. Raises OSError.

    Call this once the backup that an operator put at dir/dbfilename has loaded.
    """
    with contextlib.suppress(FileNotFoundError):
        logger.warning(MOVED, superseded.set_aside_shards(directory, name))


def set_aside_snapshot(directory: Path, name: str) -> None:
    """Move the whole snapshot away, intact or not, as a restore replaces it. Raises OSError."""
    finish_restore(directory, name)
    if (directory / name).is_file():
        logger.warning(MOVED, superseded.set_aside_plain(directory, name))


def require_copy(directory: Path, name: str) -> None:
    """Raise LayoutError if an operator has deleted the merged copy of the shards' RDB files.

    That empties Redis, but the file may also just have been moved to a backup. Raises OSError.
    """
    if problem := deleted_copy(directory, name):
        raise LayoutError(problem)
