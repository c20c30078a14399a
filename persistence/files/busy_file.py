"""Reads and writes dir/shards.busy, which says that the slots are uneven on purpose. For example:

    shards 3            the count that they were placed for
    0.55 866 12182      busy slots that share a shard, after their share of the CPU time

The slot map alone decides where a slot is, so a missing or damaged file costs no data.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from persistence.files.durable import replace_file
from protocol.slots import SLOTS

BUSY_FILE: Final = "shards.busy"
Units = Sequence[tuple[float, tuple[int, ...]]]


def read_busy(directory: Path, shards: int) -> Units:
    """Return the busy slots, or nothing unless they were stored for `shards` shards."""
    try:
        head, *lines = (directory / BUSY_FILE).read_text("ascii").splitlines()
        units = [(float(share), tuple(map(int, slots))) for share, *slots in map(str.split, lines)]
    except OSError, ValueError:
        return ()
    is_valid = all(
        0 <= share <= 1 and slots and all(0 <= slot < SLOTS for slot in slots)
        for share, slots in units
    )
    return units if is_valid and head == f"shards {shards}" else ()


def write_busy(directory: Path, shards: int, units: Units) -> None:
    """Store the busy slots, or delete the file if there are none. Raises OSError."""
    if not units:
        (directory / BUSY_FILE).unlink(missing_ok=True)
        return
    lines = (f"{share:.3f} {' '.join(map(str, slots))}\n" for share, slots in units)
    replace_file(directory / BUSY_FILE, f"shards {shards}\n{''.join(lines)}")
