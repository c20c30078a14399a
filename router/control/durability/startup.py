"""Prepares and checks the data directory before any shard loads from it."""

from __future__ import annotations

import contextlib
import glob
import os
import shutil
from functools import partial
from pathlib import Path
from typing import Final

from persistence.aof import log_layout
from persistence.aof import manifest as manifests
from persistence.aof.parts import LogError
from persistence.aof.recovery import plan_sole
from persistence.directory import Names, expected_logs, validate
from persistence.files import snapshot_set
from persistence.files.layout import LayoutError
from persistence.files.rdb_header import HEAD_BYTES, Position, read_position
from persistence.files.slot_files import read_began
from router.common.log import logger
from router.config import Config

ROOM_BYTES_MIN: Final = 1 << 20
STAT_BLOCK_BYTES: Final = 512


def settle(config: Config, logs: Path, *, logged: bool) -> None:
    """Clean up after an interrupted save or resharding, and validate the files to be loaded.

    `logs` is the AOF's directory. `logged` means that the AOF is loaded instead of a snapshot.
    """
    directory, name = Path(config["dir"]), str(config["dbfilename"])
    log_layout.settle(logs)
    log = str(config["appendfilename"])
    read = partial(manifests.read, name=log)
    # The first start after an online resize needs a little space, to rewrite the manifests.
    if read_began(logs) and shutil.disk_usage(logs).free < ROOM_BYTES_MIN:
        release_space(logs, config)
    log_layout.rename_to_shard_count(logs, config["appenddirname"], read)
    snapshot_set.settle(directory, name)
    names = Names(name, config["appenddirname"], log)
    root, shards = (logs, config["shards"]) if logged else (directory, 0)
    with contextlib.suppress(manifests.ManifestError):  # the shard logs Redis's error for it
        for warning in validate(root, names, aof=logged, shards=shards):
            logger.warning("%s", warning)
        # Several shards check this during AOF recovery, but a single shard skips that step.
        if logged and len(found := expected_logs(logs, names, shards)) == 1:
            _require_all_slots(logs, found[0], read(found[0]))


def release_space(root: Path, config: Config) -> None:
    """Free the space that the AOFs under `root` have reserved past their ends.

    No shard may log to them afterwards, without opening them again.
    """
    pattern = f"{glob.escape(config['appenddirname'])}/*.incr.aof"
    for path in (*root.glob(pattern), *root.glob(f"shard-*/{pattern}")):
        with contextlib.suppress(OSError):  # the directory may be read-only on purpose
            stat = path.stat()
            if stat.st_blocks * STAT_BLOCK_BYTES > stat.st_size + stat.st_blksize:
                os.truncate(path, stat.st_size)


def _require_all_slots(root: Path, log: Path, manifest: manifests.Manifest) -> None:
    """Raise LayoutError if a one-shard server's AOF was written while other shards owned slots.

    Such an AOF lacks the keys in those slots. `log` is the shard's AOF directory, under `root`.
    """
    try:
        plan = plan_sole(root, log, manifest)
    except LogError:
        return  # the shard reports it when it loads
    try:
        plan.require_consistent(root)
    except LogError as error:
        raise LayoutError(str(error)) from None


def saved_position(directory: Path, name: str) -> Position | None:
    """Return the (replication ID, offset, database) that the snapshot's files record.

    Return None if they record none, disagree, or cannot be read.
    """
    try:
        with snapshot_set.open_snapshot(directory, name) as files:
            positions = {read_position(file.read(HEAD_BYTES)) for file in files}
    except LayoutError, OSError:
        return None  # the shards report it when they load
    return positions.pop() if len(positions) == 1 else None
