"""Passes a shard's data to its new process through a file, for a restart without an AOF."""

from __future__ import annotations

from pathlib import Path

from persistence.files import layout
from router.control.durability.errors import SaveError
from router.control.durability.snapshots.saving import Saver
from router.control.supervisor.child import Child


async def save_for_successor(saver: Saver, shard: Child) -> tuple[Path, int]:
    """Write a shard's data to a file that its replacement process will load.

    Return the file's path, and the number of writes since the last RDB snapshot. This file does not
    count as a snapshot. Pause the shard's commands before the call; they stay paused afterwards.
    Raises SaveError.
    """
    path = saver.files.folder_of(shard) / layout.FOR_SUCCESSOR
    try:
        await saver.barrier.ask(shard, {"op": "hold", "alone": False})
        cut = await saver.barrier.ask(shard, {"op": "save", "path": str(path), "keep": True})
        outcome = await saver.barrier.ask(shard, {"op": "saved"})
        if outcome["error"]:
            raise SaveError(outcome["error"])
    except BaseException:
        if shard.link is not None:
            shard.link.notify({"op": "release", "abandon": True})
        raise
    return path, saver.unsaved.of(shard, cut["changes"])
