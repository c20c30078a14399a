"""Keeps file paths valid when the data directory, or one of its parents, is renamed.

As in Redis, the data directory (`dir`) is the working directory, so relative paths survive a
rename. But the server's processes also store absolute paths, which a rename breaks. The router
therefore calls `follow_rename` to update them before it uses the data files.
"""

from __future__ import annotations

import os
from pathlib import Path

from persistence.files.renaming import Rename
from router.common.log import logger
from router.control.components import Components


def follow_rename(parts: Components) -> None:
    """Update the stored paths in all processes if the data directory has been renamed.

    This normally takes one system call, which does not touch the disk.
    """
    config, supervisor = parts.config, parts.supervisor
    try:
        directory = os.getcwd()
    except OSError:  # the directory was deleted; saves report that until it is recreated
        return
    if directory == config["dir"]:
        return
    rename = Rename(config["dir"], directory)
    logger.warning("The data directory %s was renamed to %s", rename.old, rename.new)
    config.values["dir"] = directory
    if config.file:
        config.file = str(rename(Path(config.file)))
    for owner in (parts.saver.files, parts.rewriter, parts.replication.damage):
        owner.follow_rename(rename)
    for index, path in supervisor.plan.snapshots.items():
        supervisor.plan.snapshots[index] = str(rename(Path(path)))
    supervisor.notify(supervisor.shards, {"op": "log-renamed", "old": rename.old, "new": directory})
    supervisor.notify(supervisor.everyone, {"op": "config", "changes": {"dir": directory}})
