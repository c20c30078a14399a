"""Prepares and checks the data directory before any shard loads from it."""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path

from persistence.aof import log_layout
from persistence.aof import manifest as manifests
from persistence.files import snapshot_set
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
    if logged and logs == directory:
        _warn_of_snapshot(config, directory, name)


def _warn_of_snapshot(config: Config, directory: Path, name: str) -> None:
    """Whoever has just switched the log on in the file would miss all data."""
    folder = config["appenddirname"]
    logs = (config["appendfilename"], folder, f"shard-*/{folder}")
    if any(any(directory.glob(log)) for log in logs):
        return
    if any(any(directory.glob(snapshot)) for snapshot in (name, f"shard-*/{name}")):
        _log.warning(
            "The snapshot in %s is not loaded, as appendonly is on, and the next one replaces "
            "it. To have its data, start with appendonly no, then CONFIG SET appendonly yes",
            directory,
        )
