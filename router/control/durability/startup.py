"""Prepares and checks the data directory before any shard loads from it."""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path

from persistence.aof import log_layout
from persistence.aof import manifest as manifests
from persistence.aof.backup import files_of_logs, has_no_commands
from persistence.files import snapshot_set
from persistence.files.layout import LayoutError
from persistence.files.rdb_header import HEAD_BYTES, Position, read_position
from persistence.rdb.merging import has_keys
from router.config import Config

_log = logging.getLogger("shardis")


def settle(config: Config, logs: Path, *, logged: bool) -> None:
    """Finish interrupted changes to the data files; see `Saver.settle`."""
    directory, name = Path(config["dir"]), str(config["dbfilename"])
    log_layout.settle(logs)
    log = str(config["appendfilename"])
    read = partial(manifests.read, name=log)
    log_layout.follow_map(logs, config["appenddirname"], read)
    snapshot_set.settle(directory, name)
    if logged:
        _require_all_logs(config, logs)
    else:
        snapshot_set.require_accounted(directory, name)


def saved_position(directory: Path, name: str) -> Position | None:
    """The replication position of the snapshot, if all its files agree on one."""
    try:
        with snapshot_set.open_snapshot(directory, name) as files:
            positions = {read_position(file.read(HEAD_BYTES)) for file in files}
    except (LayoutError, OSError):
        return None  # the shards report it when they load
    return positions.pop() if len(positions) == 1 else None


def _require_all_logs(config: Config, directory: Path) -> None:
    """Raise LayoutError if a shard would start empty because its AOF manifest is gone.

    A crash during the very first start also leaves manifests missing, but then no file has data.
    """
    folder, name = str(config["appenddirname"]), str(config["appendfilename"])
    read = partial(manifests.read, name=name)
    try:
        count = log_layout.shards_of_logs(directory, folder, config["shards"], read)
    except (manifests.ManifestError, OSError):
        return  # the shard reports it, in Redis's words
    if count == 1:
        return
    if count and manifests.path_of(directory / folder, name).exists():
        _log.warning(
            "Ignoring the AOF in %s because the shards have their own. To load it instead, stop "
            "the server and move the shard-* directories away",
            directory / folder,
        )
    files = files_of_logs(directory, folder, name)
    files = [path for path in files if path.parent != directory / folder]
    logs = [log_layout.log_directory(directory, folder, index, count) for index in range(count)]
    for log in logs or sorted({path.parent for path in files}):
        if not read(log).parts and any(map(_has_data, files)):
            raise LayoutError(
                f"{manifests.path_of(log, name)} is missing or empty, but AOF files with data "
                f"exist. Restore it or a backup, or move shard-*/{folder} away to start empty"
            )


def _has_data(path: Path) -> bool:
    if path.suffix == ".rdb":
        return has_keys(path)
    return path.suffix == ".aof" and not has_no_commands(path)
