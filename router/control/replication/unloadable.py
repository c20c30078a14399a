"""Lets a replica recover from an AOF that one of its shards cannot load.

A primary keeps retrying, since an operator may repair the only copy. A replica can get the data
from its primary, but not while a shard is down.
"""

from __future__ import annotations

import shutil
from typing import Final

from persistence.aof.log_layout import log_directory
from router.common.log import logger
from router.config import Config
from router.control.durability.rewriting import Rewriter
from router.control.replication.role import Replication
from router.control.supervisor.child import Child
from router.control.supervisor.plan import Plan

SUFFIX: Final = ".unloadable"


def set_aside_unloadable_aof(
    child: Child, config: Config, plan: Plan, rewriter: Rewriter, replication: Replication
) -> None:
    """Call when a process has exited. Its successor then starts empty, and a full sync follows.

    The failure has to outlast the grace period, so that a passing one costs no data.
    """
    if not (child.unloadable and config["appendonly"] and replication.primary is not None):
        return
    if plan.health.culprit != child.number:
        return
    folder = config["appenddirname"]
    directory = log_directory(rewriter.place.path, folder, child.index, plan.shards)
    kept = directory.with_name(directory.name + SUFFIX)
    if not directory.exists():
        return
    replication.data_lost(f"{child.name} cannot load its AOF")
    try:
        shutil.rmtree(kept, ignore_errors=True)
        directory.rename(kept)
    except OSError as error:
        logger.warning("Cannot move the AOF of %s aside: %s", child.name, error)
    else:
        logger.warning("Moved the AOF of %s to %s. A full sync will replace it", child.name, kept)
