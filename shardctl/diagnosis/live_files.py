"""Checks that the files on which a running server relies are there, and whole.

A start from an empty directory succeeds, so the checks of a start cannot tell that they are gone.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from persistence.aof import log_layout
from persistence.directory import Names, expected_logs
from persistence.files import snapshot_set
from shardctl.diagnosis.checks.reading import Reading

RDB_END: Final = b"\xff"
CHECKSUM_BYTES: Final = 8
DELETED: Final = " (deleted)"


def losses(reading: Reading, names: Names) -> list[str]:
    """Describe what is missing from files that pass the checks of a start. Raises OSError."""
    directory = Path(reading.directory)
    if reading.count("aof_enabled"):
        return list(_aof_losses(reading, log_layout.place_of(directory), names))[:1]
    has_no_changes = reading.status.keys and not reading.count("rdb_changes_since_last_save")
    # A restarted shard may have loaded a temporary file instead.
    is_first_load = all(shard.get("epoch") == 1 for shard in reading.status.shards)
    was_loaded = has_no_changes or (is_first_load and reading.count("rdb_last_load_keys_loaded"))
    is_loaded = was_loaded and not reading.status.replication.link  # a sync needs no file
    if not (reading.count("rdb_saved_since_start") or is_loaded):
        return []
    if not reading.settings["save"]:  # it may have been saved only to be taken away
        return []
    if not (paths := snapshot_set.current_files(directory, names.dbfilename)):
        return [f"The snapshot is missing from {directory}, so a start after a crash is empty"]
    return [f"{path} is truncated" for path in paths if _is_cut_short(path)]


def _aof_losses(reading: Reading, root: Path, names: Names) -> Iterator[str]:
    logs = expected_logs(root, names, len(reading.status.shards))
    parts = [[log / part.name for part in names.read_manifest(log).parts] for log in logs]
    if not parts or not all(parts):
        yield f"The AOF is missing from {root}, so the next start would lose the data"
    for shard in reading.status.shards:
        for path in _deleted_files(shard["pid"]):
            if path.name.startswith(names.appendfilename) and path.name.endswith(".incr.aof"):
                yield f"{path} was deleted or replaced, so the next start would lose writes"
    paths = [path for listed in parts for path in listed]
    for path in paths:
        if path.suffix == ".rdb" and _is_cut_short(path):
            yield f"{path} is truncated"
    # A shard with pending writes has counted bytes that it has not written yet.
    written = reading.count("aof_current_size") - reading.count("aof_buffer_length")
    if sum(path.stat().st_size for path in paths) < written:
        yield f"The AOF in {root} is shorter than what the server has written to it"


def _deleted_files(pid: int) -> Iterator[Path]:
    """Yield the former paths of the deleted files that a process has open for writing."""
    for link in Path("/proc", str(pid), "fd").glob("*"):
        with contextlib.suppress(FileNotFoundError):
            if (path := os.readlink(link)).endswith(DELETED) and link.lstat().st_mode & 0o200:
                yield Path(path.removesuffix(DELETED))


def _is_cut_short(path: Path) -> bool:
    """Return whether an RDB file lacks its end marker."""
    with path.open("rb") as file:
        file.seek(max(path.stat().st_size - CHECKSUM_BYTES - 1, 0))
        return file.read(1) != RDB_END
