"""Rebuilds the dataset as it was before the last FLUSHALL or FLUSHDB, using a server's AOFs.

1. Find the flush in each shard's AOF, and replay the AOF up to it. This needs no timestamps.
2. Drop the keys of slots that the shard did not own at that time. An AOF can still have such keys
   after their slots have moved to another shard.
3. Merge the shards' data into one RDB file.

The AOF files are not modified.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from actors.ipc.aof_board import CHECKSUM_MASK
from persistence.aof.backup import BackupError, logs_in
from persistence.aof.choices import Slots, find_map
from persistence.aof.log_layout import groups_of, place_of
from persistence.aof.manifest import Manifest
from persistence.aof.zero_tail import written_size
from persistence.files.copying import clone_file
from persistence.files.layout import LayoutError, slots_mask
from persistence.files.slot_files import read_resized_groups
from persistence.rdb.validation import DATABASES_MAX
from shardctl.backup.archive.objects import format_time
from shardctl.backup.archive.rebuild import FLUSHES, Flush, Point
from shardctl.storage.aof_import import convert
from shardctl.storage.import_merge import merge_files
from shards.durability.resharding import drop_foreign_keys

LINE_BYTES_MAX: Final = 1024
WORD_BYTES_MAX: Final = 16


class Found(NamedTuple):
    flush: Flush
    path: Path
    transaction: bytes
    second: int
    is_sharded: bool  # whether the server had several shards at the time
    slot_map: int  # the slot map's checksum, or 0 if the AOF does not record it


class Shard(NamedTuple):
    files: list[Path]
    found: Found


def rebuild_before_flush(directory: Path, target: Path) -> Point:
    """Write to the RDB file `target` the dataset from just before the last FLUSHALL or FLUSHDB.

    It is read from the AOFs in `directory`. Return a description of that point in time. Raises
    BackupError, OSError.
    """
    try:
        root = place_of(directory)
        logs = logs_in(root)
        shards, slots = _shards_at_flush(root, logs)
        groups = groups_of(logs[-1][1]) or read_resized_groups(root)
    except LayoutError as error:
        raise BackupError(str(error)) from None
    warnings: list[str] = []
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        snapshots = [Path(scratch, f"shard-{index}.rdb") for index in shards]
        for (index, (paths, one)), snapshot in zip(shards.items(), snapshots, strict=True):
            cut = Path(scratch, one.path.name)
            clone_file(one.path, cut)
            cut.chmod(0o600)
            os.truncate(cut, one.flush.size)
            own = slots_mask((first, last) for first, last, owner in slots if owner == index)
            drop = partial(drop_foreign_keys, databases=DATABASES_MAX, groups=groups, own=own)
            convert([*paths[: paths.index(one.path)], cut], snapshot, drop if slots else None)
            cut.unlink()
        merge_files(snapshots, target, "first", warnings.append)
    flush, second = shards[0].found.flush, shards[0].found.second
    when = f" at {format_time(second)}" if second else ""
    id = " ".join(f"{one.path.name} {one.flush.size}" for _, one in shards.values())
    return Point(f"just before the {flush}{when}", warnings, flush.database, id=id)


def _shards_at_flush(
    root: Path, logs: list[tuple[Path, Manifest]]
) -> tuple[dict[int, Shard], Slots]:
    """Find the last FLUSHALL or FLUSHDB in `logs`, each shard's AOF directory and manifest.

    Return {shard index: its files and the flush's position}, and the slot ranges that each shard
    owned at the time ([] if not recorded). Raises BackupError if the flush cannot be undone from
    these AOFs.
    """
    shards = {index: one for index, log in enumerate(logs) if (one := _read_shard(*log))}
    if not shards:
        raise BackupError(f"{root} has no FLUSHALL or FLUSHDB since its last AOF rewrite")
    first = next(iter(shards.values())).found
    slots: Slots | None = []
    if first.slot_map:
        slots = find_map(root, len(logs), {first.slot_map})
    if slots is None:
        raise BackupError(f"the slot map at the time of the last flush is not in {root}")
    needed = {owner for _, _, owner in slots} or set(range(len(logs) if first.is_sharded else 1))
    if max(needed) >= len(logs):
        raise BackupError(
            f"shard {max(needed)} was removed after the last flush, and its AOF with it. Use a "
            "backup"
        )
    transactions = {one.found.transaction for one in shards.values()}
    if not {0, *needed} <= shards.keys() or len(transactions) > 1:
        raise BackupError(f"the last flush in {root} is not in every shard's AOF. Use --at")
    return shards, slots


def _read_shard(log: Path, manifest: Manifest) -> Shard | None:
    found = _last_flush([log / part.name for part in manifest.increments])
    return found and Shard([log / part.name for part in manifest.parts], found)


def _last_flush(paths: list[Path]) -> Found | None:
    last: Found | None = None
    second = slot_map = 0
    is_sharded = is_unsealed = False
    for path in paths:
        database = start = part_end = 0
        in_multi, transaction = False, b""
        for offset, end, words in _records(path):
            if transaction and 0 < part_end <= offset:
                transaction = b""
            if not in_multi and not transaction:
                start = offset
            name = words[0].upper()
            if name == b"#TXN":  # before AOF format 4, #TXN gives a length, and there is no #END
                transaction, part_end = words[1], end + int(words[3]) if len(words) > 3 else 0
            elif name == b"#ERA":
                is_sharded = words[1:2] != [b"0"]
                slot_map = slot_map if is_sharded else 0
            elif name == b"#MAP" and len(words) > 1 and words[1].isdigit():
                slot_map = int(words[1]) & CHECKSUM_MASK
                # A new slot map is logged at the end of the first write that uses it.
                if last and is_unsealed:
                    last = last._replace(slot_map=slot_map)
            elif name == b"#W":
                is_unsealed = False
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
                last = Found(flush, path, transaction, second, is_sharded, slot_map)
                is_unsealed = slot_map > 0
    return last


def _records(path: Path) -> Iterator[tuple[int, int, list[bytes]]]:
    """Yield (start offset, end offset, args) for each command and annotation in an AOF file.

    A command's args are cut to WORD_BYTES_MAX bytes each. A truncated last command is skipped.
    """
    size, start = written_size(path), 0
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
