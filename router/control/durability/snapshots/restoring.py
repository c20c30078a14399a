"""Decides whether to load a snapshot from dir/dbfilename or from the per-shard RDB files.

An operator restores a backup by replacing dir/dbfilename. The shards' files stay in place until
that backup has loaded successfully, so a corrupt backup changes nothing.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from persistence.files import merged_copy, snapshot_set, superseded
from persistence.files.layout import LayoutError, read_manifest
from persistence.files.merged_copy import Standing
from router.common.log import logger
from router.control.durability.snapshots.merge_job import TEMPORARY


def settle_copy(directory: Path, name: str) -> None:
    """At startup, move dir/dbfilename aside if the per-shard snapshot files take precedence.

    The file stays if this server created it by merging shard files, or if it is to be loaded
    instead of them, like a backup that an operator has restored. Except in that last case, the
    snapshot's manifest is then updated with the file's fingerprint or its absence.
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
        merged_copy.record_present(directory, name, manifest)
    except LayoutError:
        pass  # the code that loads the snapshot reports it
    except OSError as error:
        logger.warning("Cannot check or update %s: %s", path, error)


def begin_restore(directory: Path, name: str) -> bool:
    """Return whether an operator has replaced dir/dbfilename, for example with a backup.

    `directory` and `name` are dir and dbfilename. A replaced file is loaded instead of the shards'
    files, so log a warning. If the file will be loaded because there is no shard manifest, just log
    that. Raises LayoutError, OSError.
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
        kept = superseded.set_aside_shards(directory, name)
        logger.warning("Moved the previous snapshot to %s. Delete it if you do not need it", kept)
