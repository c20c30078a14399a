"""Lets a shard start empty when it cannot load its AOF or snapshot, by moving the files aside.

A replica does this automatically. It cannot sync while a shard is down, and once the shard is up, a
full sync restores the data.

On a primary, the files may be the only copy of the data, and an operator may be able to repair
them. So a primary keeps retrying the load until it receives SHARDIS ACCEPT-LOSS.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from persistence.aof.log_layout import log_directory, owner_of
from persistence.aof.manifest import Manifest, encoded, path_of, write
from persistence.files.durable import sync_directory
from persistence.files.layout import MANIFEST
from persistence.files.snapshot_set import shard_files
from protocol.slots import active_groups
from router.common.log import logger
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.saving import Saver
from router.control.replication.data_loss import DataLoss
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
    losses: DataLoss,
) -> None:
    """Move aside the files that the shard `child` failed to load, so that it restarts empty.

    A replica does this once the load has been failing for health-grace-period. A primary does it
    only after an operator has accepted the loss.
    """
    if not child.unloadable:
        return
    respawns = rewriter.respawns
    # Wait out the grace period, so that a transient failure costs no data.
    can_sync = replication.primary is not None and plan.health.culprit == child.number
    gives_up = can_sync or child.index in respawns.abandoned
    if child.index in respawns.pinned or (config["appendonly"] and rewriter.has_base):
        root = respawns.pinned.get(child.index, rewriter.place.path)
        directory = log_directory(root, config["appenddirname"], child.index, plan.shards)
        owner = owner_of(child.index, plan.shards, active_groups())
        empty = Manifest(config["appendfilename"], owner=owner)
        if gives_up and replication.primary is not None:
            losses.data_lost(f"{child.name} cannot load its AOF")
        # A damaged server already reports the loss, and a deleted AOF leaves nothing to repair.
        if gives_up or (replication.damaged and not os.path.exists(directory)):
            replication.damage.awaited.clear()  # loading the empty AOF must not clear the damage
            DATA_DISK.post(_replace_aof, child, directory, empty, only_deleted=not gives_up)
    elif gives_up and child.index not in plan.snapshots:  # a planned restart loads another file
        if replication.primary is not None:
            losses.data_lost(f"{child.name} cannot load its snapshot")
        else:
            saver.scheduled = True
        DATA_DISK.post(_rename_snapshot, *saver.files.saved_in)


def _rename_snapshot(directory: Path, name: str) -> None:
    """Move all files of a snapshot aside, after one shard has failed to load its file.

    The other shards' files are moved too, because they cannot be loaded without that one.
    """
    try:
        for path in (directory / name, *shard_files(directory, name), directory / MANIFEST):
            if path.exists():
                path.rename(path.with_name(path.name + SUFFIX))
    except OSError as error:
        logger.warning("Cannot move the snapshot in %s aside: %s", directory, error)
    else:
        logger.warning("Renamed the snapshot in %s to *%s", directory, SUFFIX)


def _replace_aof(child: Child, directory: Path, empty: Manifest, *, only_deleted: bool) -> None:
    """Rename a shard's AOF `directory` to *.unloadable, and create an empty AOF in its place.

    `empty` is the new AOF's manifest. With `only_deleted`, do nothing if `directory` still exists.
    """
    kept = directory.with_name(directory.name + SUFFIX)
    path = path_of(directory, empty.name)
    increment = directory / empty.add_increment().name
    try:
        if directory.exists():
            # The restarted shard may have failed while an earlier call was replacing its files.
            # Do not overwrite the AOF that was moved aside with the empty one.
            is_replaced = path.is_file() and path.read_bytes() == encoded(empty)
            if only_deleted or (is_replaced and not increment.stat().st_size):
                return
            shutil.rmtree(kept, ignore_errors=True)
            directory.rename(kept)
            logger.warning("Moved the AOF of %s to %s", child.name, kept)
        directory.mkdir(parents=True)  # the shard would fail to load a missing AOF
        increment.touch()
        write(directory, empty)
        sync_directory(directory.parent)
    except OSError as error:
        logger.warning("Cannot replace the AOF of %s: %s", child.name, error)
    else:
        logger.warning("%s restarts without its keys", child.name)
