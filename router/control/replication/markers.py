"""Reads and writes the marker files that carry replication state across restarts."""

from __future__ import annotations

import json
import math
import os
import time
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from persistence.aof.backup import files_of_logs
from persistence.files import durable
from persistence.files.layout import DAMAGE_FILE
from persistence.files.merged_copy import fingerprint
from persistence.files.renaming import Rename
from replication.history import Position
from router.common.log import logger
from router.config import Config

RETRY_SECONDS: Final = 10.0
REPLICATED_FILE: Final = "shardis-replicated"
POSITION_FILE: Final = "shardis-replication.json"


class Damage:
    """Records why the dataset is known to be incomplete, in memory and in a marker file.

    `reason` is "" while the dataset is intact.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._paths = {Path(config["dir"]) / DAMAGE_FILE}  # CONFIG SET dir can add another
        self.reason = ""
        # The damage is undone if each of these shards later loads a complete AOF.
        self.awaited: set[int] = set()

    def follow_rename(self, rename: Rename) -> None:
        self._paths = set(map(rename, self._paths))

    def load(self) -> None:
        """Set `reason` from the marker file, if an earlier run recorded that data was lost.

        Raises OSError.
        """
        for path in self._paths:
            if path.exists():
                self.reason = " ".join(path.read_text(errors="replace").split()) or "data was lost"

    def set(self, reason: str, awaited: int | None = None) -> None:
        """Record that the dataset has lost data for `reason`, in memory and in a marker file.

        If restoring one shard's AOF files would undo the loss, pass that shard's index as
        `awaited`.
        """
        if awaited is None:
            self.awaited.clear()
        elif self.awaited or not self.reason:
            self.awaited.add(awaited)
        self.reason = reason
        self._paths.add(Path(self._config["dir"]) / DAMAGE_FILE)
        for path in self._paths:
            # This runs in the background, but finishes before any shard restarts.
            DATA_DISK.post(_write_damage, path, reason)

    def log(self) -> None:
        logger.warning(
            "The dataset is damaged: %s. Refusing data commands and replicas until a full sync "
            "from another server or 'shardctl accept-loss'",
            self.reason,
        )

    def clear(self) -> None:
        self.reason = ""
        self.awaited.clear()
        for path in self._paths:
            DATA_DISK.post(_remove, path)


class Replicated:
    """Keeps a marker file that exists while this server takes part in replication.

    If the server restarts as a primary, the file tells it that replicas are likely to reconnect.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self._path = Path(config["dir"]) / REPLICATED_FILE
        self._retry_at = math.inf
        self.is_set = os.path.exists(self._path)

    def update(self, is_set: bool) -> None:
        path = Path(self._config["dir"]) / REPLICATED_FILE
        if (is_set, path) == (self.is_set, self._path) and time.monotonic() < self._retry_at:
            return
        self.is_set, self._path, self._retry_at = is_set, path, math.inf
        DATA_DISK.post(self._write, path, is_set)

    def _write(self, path: Path, is_set: bool) -> None:
        try:
            if is_set:
                _create_empty(path)
            else:
                _remove(path)
        except OSError as error:
            logger.warning("Cannot update %s: %s", path, error)
            self._retry_at = time.monotonic() + RETRY_SECONDS


def write_position(directory: Path, config: Config, position: Position) -> None:
    """Write the replication position at which the AOF in `directory` ends to a marker file.

    Call this after all shards have exited. Raises OSError.
    """
    fields = {**position._asdict(), "files": _fingerprint(directory, config)}
    durable.replace_file(directory / POSITION_FILE, json.dumps(fields) + "\n")


def take_position(directory: Path, config: Config) -> Position | None:
    """Return the replication position that `write_position` stored, and durably delete its file.

    Return None if the file is missing or invalid, or the AOF has changed since. Raises OSError.
    """
    path = directory / POSITION_FILE
    if not path.exists():
        return None
    data = path.read_bytes()
    _remove(path)
    try:
        fields = json.loads(data)
    except ValueError:
        return None
    match fields:
        case {"replid": str(replid), "offset": int(offset), "database": int(db), "files": files}:
            # The AOF may since have been restored from a backup, truncated, or appended to by a
            # version that does not update the position.
            if _matches(files, _fingerprint(directory, config)):
                return Position(replid, offset, db)
    return None


def _matches(recorded: object, found: dict[str, list[int | str]]) -> bool:
    if not isinstance(recorded, dict) or recorded.keys() != found.keys():
        return False
    for name, entry in recorded.items():
        match entry:
            case [size, int()] if size == found[name][0]:
                pass  # an earlier release's format, with an mtime instead of a fingerprint
            case _ if entry != found[name]:
                return False
    return True


def _fingerprint(directory: Path, config: Config) -> dict[str, list[int | str]]:
    """Return the size and fingerprint of each AOF file, by path relative to `directory`.

    Comparing two results shows whether the AOF has changed in between.
    """
    return {
        str(path.relative_to(directory)): [path.stat().st_size, fingerprint(path)]
        for path in files_of_logs(directory, config["appenddirname"], config["appendfilename"])
    }


def _write_damage(path: Path, reason: str) -> None:
    try:
        _create_empty(path)  # an empty file is quick to create, and usually fits on a full disk
    except OSError as error:
        logger.warning("Cannot create %s: %s. A restart will hide the loss", path, error)
    try:
        durable.replace_file(path, reason + "\n")
    except OSError as error:
        logger.warning("Cannot write %s: %s", path, error)


def _create_empty(path: Path) -> None:
    path.touch()
    durable.sync_directory(path.parent)


def _remove(path: Path) -> None:
    if path.exists():
        path.unlink()
        durable.sync_directory(path.parent)
