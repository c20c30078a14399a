"""Who owns which slots when the server starts: as stored by persistence/files/slot_files."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence
from itertools import compress, islice
from operator import ne
from pathlib import Path

from persistence.files import durable, layout, slot_files
from protocol.slots import SLOTS

Slots = list[tuple[int, int, int]]
"""(first, last, shard), both ends included, ascending."""


def first_slots(directory: Path, shards: int) -> Slots:
    """Who owns which slots when the server starts. Raises LayoutError, OSError."""
    known = slot_files.read_slot_map(directory)
    if known is None or len(known) != shards:  # with another number, the data are dealt out anew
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


def write_anew(directory: Path, slots: Slots, shards: int, began: int) -> None:
    """After a failed upgrade, store the map unless a usable one exists. Raises OSError.

    began: the number of shards that the logs are named by.
    """
    with contextlib.suppress(layout.LayoutError):
        if len(slot_files.read_slot_map(directory) or ()) == shards:
            return
    text = slot_files.slot_map(layout.ranges_of(slots, shards), began if began != shards else 0)
    durable.replace_file(directory / slot_files.SLOT_MAP, text)


def slots_in(ranges: Iterable[tuple[int, int]]) -> list[int]:
    """The slots of ranges, both ends included. O(slots)"""
    return [slot for first, last in ranges for slot in range(first, last + 1)]


def owners_of(slots: Slots) -> list[int]:
    """The owner of each slot."""
    owners: list[int] = []
    for first, last, shard in slots:
        owners += [shard] * (last + 1 - first)
    return owners


def ranges_of(owners: Sequence[int]) -> Slots:
    """The same, out of the owner of each slot."""
    bounds = compress(range(1, len(owners)), map(ne, owners, islice(owners, 1, None)))
    firsts = [0, *bounds]
    ends = [*firsts[1:], len(owners)]
    return [(first, end - 1, owners[first]) for first, end in zip(firsts, ends, strict=True)]
