"""Plans and applies the repairs that an operator can choose when startup rejects the AOFs.

`shardctl recover` and `shardctl restore --at` use these repairs.
"""

from __future__ import annotations

import shutil
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

from actors.ipc.aof_board import CHECKSUM_MASK
from persistence.aof.annotations import FORMAT_GUARD, Generation, joined, map_checksum
from persistence.aof.conflicts import fitting_maps, newest_generation
from persistence.aof.recovery import even_slots, plan_rewind, stored_slot_map
from persistence.aof.repair import Repair, apply_repairs, new_folder
from persistence.aof.scanned import ScannedLog
from persistence.files import slot_files
from persistence.files.durable import replace_file, sync_below
from persistence.files.layout import ranges_of
from protocol.slots import SLOTS

Slots = list[tuple[int, int, int]]


@dataclass(slots=True)
class Choice:
    repairs: list[Repair]
    slots: Slots | None = None  # the slot map to store, or None to keep the current one
    has_map: bool = True  # False if no slot map fits, so keys on the wrong shard will be dropped

    def apply(self, root: Path) -> Path | None:
        """Repair the AOFs in the data directory `root`, and store any new slot map.

        Return the folder in which the discarded data was saved, or None if nothing was saved.
        Raises LogError, OSError.
        """
        folder = apply_repairs(root, self.repairs)
        if self.slots is not None:
            folder = folder or new_folder(root)
            path = stored_slot_map(root, len(self.repairs)).path
            if path.exists():
                shutil.copy(path, folder)
            sync_below(folder)
            ranges = ranges_of(self.slots, len(self.repairs))
            replace_file(path, slot_files.slot_map(ranges))
        return folder


def rewind(root: Path, logs: Sequence[ScannedLog]) -> Choice | None:
    """Plan to roll the shards' AOFs back to the latest point at which they all agree.

    Return None if there is no such point. Raises LayoutError, LogError, OSError.
    """
    plan = plan_rewind(logs)
    if plan is None:
        return None
    choice = _with_map(root, plan.repairs, plan.maps)
    if choice.has_map:
        return choice
    plan = plan_rewind(logs, stored_slot_map(root, len(logs)))  # the map is older than the AOFs
    return None if plan is None else Choice(plan.repairs)


def keep_all(root: Path, logs: Sequence[ScannedLog]) -> Choice:
    """Return a repair plan that keeps every complete write in every shard's AOF.

    The writes are kept even if that leaves the shards inconsistent with each other. Raises
    LayoutError, OSError.
    """
    repairs = [Repair(log, log.end) for log in logs]
    append_unchecked_generation(repairs)
    return _with_map(root, repairs, fitting_maps(logs, [log.end for log in logs]))


def append_unchecked_generation(repairs: Sequence[Repair]) -> None:
    """Make each repair append a header that tells startup to accept the AOF as it is.

    Startup then skips checking that the earlier writes agree with the other shards' AOFs and with
    the slot map.
    """
    newest = newest_generation([repair.log for repair in repairs])
    # The header has no checkpoint and names no slot map, so startup has nothing to check against.
    generation = Generation.after(newest.number, (), is_start=True)
    for repair in repairs:
        header = generation.header(repair.log.position.sequence, (0, 0))
        repair.header = joined([*header, FORMAT_GUARD])


def _with_map(root: Path, repairs: list[Repair], stamps: Sequence[int]) -> Choice:
    wanted = {stamp & CHECKSUM_MASK for stamp in stamps}
    if not wanted or stored_slot_map(root, len(repairs)).checksum in wanted:
        return Choice(repairs)
    slots = find_map(root, len(repairs), wanted)
    # A map from before the server shrank is unusable, because it names removed shards.
    if slots is None or any(shard >= len(repairs) for _, _, shard in slots):
        return Choice(repairs, has_map=False)
    return Choice(repairs, slots)


def find_map(root: Path, shards: int, checksums: Container[int]) -> Slots | None:
    """Find a slot map (slot-to-shard assignment) whose checksum is in `checksums`, or None.

    The candidates are the default map for `shards` shards, then the current and earlier maps
    recorded in the directory `root`. Raises LayoutError, OSError.
    """
    maps = _earlier_maps(root, shards)
    return next((slots for slots in maps if map_checksum(slots) in checksums), None)


def _earlier_maps(root: Path, shards: int) -> Iterator[Slots]:
    """Yield the slot maps that the AOFs in the data directory `root` may have been written with.

    The default even split comes first, then the stored map, then earlier maps, newest first.
    """
    yield even_slots(shards)
    owners = [0] * SLOTS
    logged = root / slot_files.LOGGED_MAP
    name = logged.name if logged.exists() and logged.stat().st_size else slot_files.SLOT_MAP
    stored = list(enumerate(slot_files.read_slot_map(root, name) or ()))
    for shard, ranges in (*stored, *reversed(slot_files.previous_owners(root))):
        for first, last in ranges:
            owners[first : last + 1] = [shard] * (last + 1 - first)
        slots: Slots = []
        for owner, run in groupby(owners):
            start = slots[-1][1] + 1 if slots else 0
            slots.append((start, start + len(list(run)) - 1, owner))
        yield slots
