"""Reads and writes the files that record which shard owns each slot, now and in the past.

dir/shards.slots is the current slot map, in the format of shards.manifest. It is created when a
slot first moves, and takes precedence over anything that the AOFs say.

dir/shards.moved is the history of slot moves, which point-in-time restores need. Each line has the
Unix time of a move, the previous owner and the slots:

    1798052300 0 0-511

dir/shards.logged is a copy of the slot map from when the AOFs were last written. Slots can move
while `appendonly` is off, and the old AOFs can then be loaded only with this copy. It is kept for
as long as they predate the current map.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from persistence.files.copying import unshare
from persistence.files.durable import put_in_place, replace_file, sync_directory, sync_file
from persistence.files.identity import identity_lines
from persistence.files.layout import (
    LayoutError,
    Manifest,
    Ranges,
    is_number,
    parse_ranges,
    ranges_in,
    read_manifest,
)
from protocol.settings.key_groups import NO_GROUPS, KeyGroups
from protocol.slots import SLOTS, active_groups

SLOT_MAP: Final = "shards.slots"
MOVED_SLOTS: Final = "shards.moved"
LOGGED_MAP: Final = "shards.logged"
BEGAN: Final = "began"


def read_slot_map(directory: Path, name: str = SLOT_MAP) -> tuple[Ranges, ...] | None:
    """Return each shard's slot ranges from the slot map file `name`.

    Return None if the file is missing, which means the default map. Raises LayoutError, OSError.
    """
    return found.shards if (found := read_manifest(directory, name)) else None


def slot_map(slots: Sequence[Ranges], began: int = 0) -> str:
    """Return the text of a slot map file, given each shard's slot ranges.

    If the server has been resized since it started, pass its original shard count as `began`.
    """
    if not began:
        return Manifest(tuple(slots), others=identity_lines()).text()
    # The AOFs' paths and manifests stay as they were until the next start (see aof/log_layout).
    # So record the count that they are based on, and the key groups that are now in use.
    others = (f"{BEGAN} {began}", *identity_lines())
    return Manifest(tuple(slots), others=others, groups=active_groups()).text()


def read_resized_groups(directory: Path) -> KeyGroups:
    """Return the key groups (implied hash tag rules) that an online resize stored in the slot map.

    Return NO_GROUPS if the map records none. Raises LayoutError, OSError.
    """
    return found.groups if (found := read_manifest(directory, SLOT_MAP)) else NO_GROUPS


def read_began(directory: Path, name: str = SLOT_MAP) -> int:
    """Return the shard count that a server started with, if it was then resized online.

    Return 0 if the slot map file `name` records no such resize. Raises LayoutError, OSError.
    """
    try:
        lines = (directory / name).read_text("utf-8", "replace").splitlines()
    except FileNotFoundError:
        return 0
    for line in lines:
        word, _, number = line.partition(" ")
        if word == BEGAN:
            if not is_number(number) or not int(number):
                raise LayoutError(f"{name} has an invalid line: {line!r}")
            return int(number)
    return 0


def record_moves(directory: Path, second: int, slots: Iterable[Sequence[int]]) -> None:
    """Append to the slot history file that `slots` changed owner at Unix time `second`.

    Each item of `slots` is (first slot, last slot, previous owner). Raises OSError.
    """
    lines = [b"%d %d %d-%d\n" % (second, shard, first, last) for first, last, shard in slots]
    unshare(directory / MOVED_SLOTS)
    with (directory / MOVED_SLOTS).open("a+b") as file:
        end = file.seek(0, os.SEEK_END)
        file.seek(max(end - 1, 0))
        if file.read() not in (b"", b"\n"):
            file.seek(0)
            file.truncate(len(_whole_lines(file.read())))
        file.write(b"".join(lines))


def sync_moved(directory: Path) -> None:
    """Fsync the log of past slot moves, after `record_moves` appends to it. Raises OSError."""
    sync_file(directory / MOVED_SLOTS)
    sync_directory(directory)


def _whole_lines(data: bytes) -> bytes:
    """Drop a final partial line, which a full disk or a crash can leave."""
    return data[: data.rfind(b"\n") + 1]


def _read_moved(path: Path) -> list[tuple[int, int, Ranges, str]]:
    """Parse shards.moved, the log of slots that have moved between shards.

    Return (Unix time, previous owner, slots, raw line) for each move. Raises LayoutError, OSError.
    """
    found = []
    text = _whole_lines(path.read_bytes()).decode("ascii", "replace")
    for line in text.splitlines(keepends=True):
        match line.split():
            case [second, shard, ranges] if is_number(second) and is_number(shard):
                slots = parse_ranges(ranges, line, MOVED_SLOTS)
                found.append((int(second), int(shard), slots, line))
            case _:
                raise LayoutError(f"{MOVED_SLOTS} has an invalid line: {line!r}")
    return found


def previous_owners(directory: Path) -> list[tuple[int, Ranges]]:
    """Read the history of slot moves in the data directory `directory`, oldest first.

    Return (index of the shard that gave up the slots, slot ranges) for each move. Raises
    LayoutError, OSError.
    """
    path = directory / MOVED_SLOTS
    return [(shard, slots) for _, shard, slots, _ in _read_moved(path)] if path.exists() else []


def trim_history(directory: Path, second: int) -> None:
    """Drop the slot moves from before Unix time `second`, which the AOFs no longer cover.

    Raises LayoutError, OSError.
    """
    path = directory / MOVED_SLOTS
    if path.exists():
        kept = [line for moved, _, _, line in _read_moved(path) if moved >= second]
        if kept:
            replace_file(path, "".join(kept))
        else:
            path.unlink()


def roll_back_map(directory: Path, second: int) -> None:
    """Undo the slot moves after Unix time `second`, in both the slot map and its history.

    Raises LayoutError, OSError.
    """
    path = directory / MOVED_SLOTS
    slots = read_slot_map(directory)
    if slots is None or not path.exists():
        return
    owners, moved = _owners(slots), _read_moved(path)
    _undo_moves(owners, moved, second)
    if (last_owner := max(owners)) >= len(slots):
        raise LayoutError(f"some slots belonged to shard {last_owner}, which has been removed")
    masks = [bytes(owner == shard for owner in owners) for shard in range(len(slots))]
    replace_file(directory / SLOT_MAP, slot_map([ranges_in(mask) for mask in masks]))
    path.write_text("".join(line for _, _, _, line in moved), "ascii")


def shard_counts(directory: Path) -> dict[int, int]:
    """Return the history of the shard count, as {Unix time: count from then on}, oldest first.

    For example, {0: 2, 1798052300: 4} means that the server grew from 2 shards to 4. Return {} if
    there is no history file. Raises LayoutError, OSError.
    """
    path, slots, counts = directory / MOVED_SLOTS, read_slot_map(directory), {}
    if slots is not None and path.exists():
        owners, moved = _owners(slots), _read_moved(path)
        for second in sorted({0, *(one[0] for one in moved)}, reverse=True):
            _undo_moves(owners, moved, second)
            counts[second] = max(owners) + 1  # ignores trailing shards that own no slots
    return dict(reversed(counts.items()))


def _owners(slots: Sequence[Ranges]) -> list[int]:
    owners = [0] * SLOTS
    for shard, ranges in enumerate(slots):
        for first, last in ranges:
            owners[first : last + 1] = [shard] * (last + 1 - first)
    return owners


def _undo_moves(owners: list[int], moved: list[tuple[int, int, Ranges, str]], second: int) -> None:
    while moved and moved[-1][0] > second:
        _, shard, ranges, _ = moved.pop()
        for first, last in ranges:
            owners[first : last + 1] = [shard] * (last + 1 - first)


def keep_logged_map(directory: Path) -> None:
    """Copy the slot map to shards.logged, so that the AOFs can be loaded after slots move.

    Call this when the AOFs are no longer being written, before any slot moves. Raises OSError.
    """
    replace_file(directory / LOGGED_MAP, stored_map(directory))


def stored_map(directory: Path) -> str:
    """Return the text of the slot map file, or "" if no slot has moved. Raises OSError."""
    path = directory / SLOT_MAP
    return path.read_text("utf-8") if path.exists() else ""


def restore_logged_map(directory: Path) -> None:
    """Restore the slot map that the AOFs were written with, if a copy of it was saved.

    The copy is the file shards.logged (see `keep_logged_map`). Call this before loading the AOFs.
    Raises OSError.
    """
    kept = directory / LOGGED_MAP
    if not kept.exists():
        return
    if not kept.stat().st_size:  # no slot had moved
        (directory / SLOT_MAP).unlink(missing_ok=True)
        kept.unlink()
        sync_directory(directory)
    else:
        put_in_place(kept, directory / SLOT_MAP)


def copy_slot_map(source: Path, target: Path) -> None:
    """Copy the slot map and its history to another directory. Raises OSError."""
    for name in (SLOT_MAP, MOVED_SLOTS):
        try:
            text = (source / name).read_text("utf-8", "replace")
        except FileNotFoundError:
            (target / name).unlink(missing_ok=True)
        else:
            replace_file(target / name, text)
