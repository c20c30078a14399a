"""Lets a replica recover from an AOF or a snapshot that one of its shards cannot load.

A primary keeps retrying, since an operator may repair the only copy. A replica can get the data
from its primary, but not while a shard is down.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from persistence.aof.log_layout import log_directory
from persistence.files.layout import MANIFEST
from persistence.files.snapshot_set import shard_files
from router.common.log import logger
from router.config import Config
from router.control.durability.rewriting import Rewriter
from router.control.durability.saving import Saver
from router.control.replication.role import Replication
from router.control.supervisor.child import Child
from router.control.supervisor.plan import Plan

SUFFIX: Final = ".unloadable"


def set_aside_unloadable(
    child: Child,
    config: Config,
    plan: Plan,
    saver: Saver,
    rewriter: Rewriter,
    replication: Replication,
) -> None:
    """Call when a process has exited. Its successor then starts empty, and a full sync follows.

    The failure has to outlast the grace period, so that a passing one costs no data.
    """
    if not child.unloadable or replication.primary is None or plan.health.culprit != child.number:
        return
    if config["appendonly"] and rewriter.has_base:
        _set_aside_aof(child, config, plan, rewriter, replication)
    elif child.index not in plan.snapshots:  # a planned restart loads another file
        _set_aside_snapshot(child, *saver.saved_in, replication)


def _set_aside_snapshot(child: Child, directory: Path, name: str, replication: Replication) -> None:
    """The files of all shards go, because a part of a snapshot cannot be loaded."""
    paths = [directory / name, *shard_files(directory, name), directory / MANIFEST]
    paths = [path for path in paths if path.exists()]
    if not paths:
        return
    replication.data_lost(f"{child.name} cannot load its snapshot")
    DATA_DISK.post(_rename_snapshot, directory, paths)


def _rename_snapshot(directory: Path, paths: list[Path]) -> None:
    try:
        for path in paths:
            path.rename(path.with_name(path.name + SUFFIX))
    except OSError as error:
        logger.warning("Cannot move the snapshot in %s aside: %s", directory, error)
    else:
        logger.warning(
            "Renamed the snapshot in %s to *%s. A full sync will replace it", directory, SUFFIX
        )


def _set_aside_aof(
    child: Child, config: Config, plan: Plan, rewriter: Rewriter, replication: Replication
) -> None:
    folder = config["appenddirname"]
    directory = log_directory(rewriter.place.path, folder, child.index, plan.shards)
    kept = directory.with_name(directory.name + SUFFIX)
    if not directory.exists():
        return
    replication.data_lost(f"{child.name} cannot load its AOF")
    DATA_DISK.post(_rename_aof, child, directory, kept)


def _rename_aof(child: Child, directory: Path, kept: Path) -> None:
    try:
        shutil.rmtree(kept, ignore_errors=True)
        directory.rename(kept)
    except OSError as error:
        logger.warning("Cannot move the AOF of %s aside: %s", child.name, error)
    else:
        logger.warning("Moved the AOF of %s to %s. A full sync will replace it", child.name, kept)
