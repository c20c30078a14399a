"""Loads the slot map at startup, and converts between slot ranges and per-slot owners.

persistence/files/slot_files.py defines the file in which the map is stored.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence
from itertools import compress, islice
from operator import ne
from pathlib import Path

from persistence.files import durable, layout, slot_files
from protocol.slots import SLOTS

Slots = list[tuple[int, int, int]]
"""Slot ranges as (first, last, shard), inclusive and ascending."""


def first_slots(directory: Path, shards: int) -> Slots:
    """Return the stored slot map, or an even split if none is stored for this shard count.

    Raises LayoutError, OSError.
    """
    known = slot_files.read_slot_map(directory)
    if known is None or len(known) != shards:  # a new shard count redistributes the data
        bounds = [index * SLOTS // shards for index in range(shards + 1)]
        return [(bounds[index], bounds[index + 1] - 1, index) for index in range(shards)]
    owners = [-1] * SLOTS
    for index, ranges in enumerate(known):
        for first, last in ranges:
            if any(owner >= 0 for owner in owners[first : last + 1]):
                raise layout.LayoutError(
                    f"{slot_files.SLOT_MAP} assigns a slot in {first}-{last} twice"
                )
            owners[first : last + 1] = [index] * (last + 1 - first)
    if -1 in owners:
        raise layout.LayoutError(f"{slot_files.SLOT_MAP} does not assign slot {owners.index(-1)}")
    return ranges_of(owners)


def store_if_unusable(directory: Path, slots: Slots, shards: int, began: int) -> None:
    """Write `slots` to the slot map file, unless it has a valid map for `shards` shards.

    `began` is the shard count that the server started with. The file records it because the AOF
    paths depend on it. Raises OSError.
    """
    with contextlib.suppress(layout.LayoutError):
        if len(slot_files.read_slot_map(directory) or ()) == shards:
            return
    text = slot_files.slot_map(layout.ranges_of(slots, shards), began if began != shards else 0)
    durable.replace_file(directory / slot_files.SLOT_MAP, text)


def slots_in(ranges: Iterable[tuple[int, int]]) -> list[int]:
    """Expand inclusive ranges into a list of slots. O(slots)"""
    return [slot for first, last in ranges for slot in range(first, last + 1)]


def owners_of(slots: Slots) -> list[int]:
    """Convert slot ranges into a list of each slot's owner."""
    owners: list[int] = []
    for first, last, shard in slots:
        owners += [shard] * (last + 1 - first)
    return owners


def ranges_of(owners: Sequence[int]) -> Slots:
    """Convert a list of each slot's owner into slot ranges."""
    bounds = compress(range(1, len(owners)), map(ne, owners, islice(owners, 1, None), strict=False))
    firsts = [0, *bounds]
    ends = [*firsts[1:], len(owners)]
    return [(first, end - 1, owners[first]) for first, end in zip(firsts, ends, strict=True)]
