"""Recovers the dataset from before the last flush in a server's own AOF. The input is only read.

Each shard is replayed up to its part of the flush. That needs no timestamps and no slot map.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from persistence.aof.backup import BackupError, logs_in
from persistence.files.copying import clone_file
from shardctl.archive.objects import format_time
from shardctl.archive.rebuild import FLUSHES, Flush, Point
from shardctl.storage.aof_import import convert
from shardctl.storage.import_merge import merge_files

LINE_BYTES_MAX: Final = 1024
WORD_BYTES_MAX: Final = 16


class Found(NamedTuple):
    flush: Flush
    path: Path
    transaction: bytes
    second: int


def rebuild_before_flush(directory: Path, target: Path) -> Point:
    """Write an RDB file. Raises BackupError, OSError."""
    logs = logs_in(directory)
    each = [_last_flush([log / one.name for one in listed.increments]) for log, listed in logs]
    found = [one for one in each if one is not None]
    if not found:
        raise BackupError(f"{directory} has no FLUSHALL or FLUSHDB since its last AOF rewrite")
    if len(found) < len(logs) or len({one.transaction for one in found}) > 1:
        raise BackupError(f"the last flush in {directory} is not in every shard's AOF. Use --at")
    warnings: list[str] = []
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        snapshots = [Path(scratch, f"shard-{index}.rdb") for index in range(len(logs))]
        for (log, manifest), one, snapshot in zip(logs, found, snapshots, strict=True):
            paths, cut = [log / part.name for part in manifest.parts], Path(scratch, one.path.name)
            clone_file(one.path, cut)
            cut.chmod(0o600)
            os.truncate(cut, one.flush.size)
            convert([*paths[: paths.index(one.path)], cut], snapshot)
            cut.unlink()
        merge_files(snapshots, target, "first", warnings.append)
    flush, second = found[0].flush, found[0].second
    when = f" at {format_time(second)}" if second else ""
    return Point(f"just before the {flush}{when}", warnings, flush.database)


def _last_flush(paths: list[Path]) -> Found | None:
    last: Found | None = None
    second = 0
    for path in paths:
        database = start = part_end = 0
        in_multi, transaction = False, b""
        for offset, end, words in _records(path):
            if transaction and 0 < part_end <= offset:
                transaction = b""
            if not in_multi and not transaction:
                start = offset
            name = words[0].upper()
            if name == b"#TXN":  # before format 4, a part has a length instead of an #END
                transaction, part_end = words[1], end + int(words[3]) if len(words) > 3 else 0
            elif name == b"#END":
                transaction = b""
            elif name.startswith(b"#TS:") and name[4:].isdigit():
                second = int(name[4:])
            elif name in (b"MULTI", b"EXEC"):
                in_multi = name == b"MULTI"
            elif name == b"SELECT" and words[-1].isdigit():
                database = int(words[-1])
            elif name in FLUSHES:
                flush = Flush(database if name == b"FLUSHDB" else None, start)
                if last and (last.path, last.flush.size) == (path, start) and last.flush != flush:
                    flush = Flush(None, start)
                last = Found(flush, path, transaction, second)
    return last


def _records(path: Path) -> Iterator[tuple[int, int, list[bytes]]]:
    """Start, end and abbreviated words of each command and annotation, up to a torn end."""
    size, start = path.stat().st_size, 0
    with path.open("rb") as file:

        def length(line: bytes, kind: bytes) -> int:
            if line.startswith(kind) and line[1:-2].isdigit():
                return int(line[1:-2])
            if file.tell() >= size:
                raise EOFError
            raise BackupError(f"{path} is corrupt at offset {start}")

        while (line := file.readline(LINE_BYTES_MAX)).endswith(b"\n") or file.tell() < size:
            words = line.split() if line.startswith(b"#") else []
            try:
                for _ in range(0 if words else length(line, b"*")):
                    count = min(length(file.readline(LINE_BYTES_MAX), b"$"), size)
                    words.append(file.read(min(count, WORD_BYTES_MAX)))
                    file.seek(count - len(words[-1]) + 2, os.SEEK_CUR)
            except EOFError:
                return
            if (end := file.tell()) <= size and words:
                yield start, end, words
            start = end
