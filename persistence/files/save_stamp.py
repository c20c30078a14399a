"""Defines the RDB aux fields that record where a file comes from. Redis ignores them.

    shardis-dataset   an ID shared by all of a server's data files
    shardis-save      the ID of the SAVE or BGSAVE, the shard's index and the shard count
    shardis-aof       where the AOFs ended at that time, to tell if they are newer than this file

They let startup detect files that do not belong together.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from persistence.files.identity import active_dataset
from persistence.files.layout import is_number
from persistence.files.rdb_header import created, read_fields

DATASET_FIELD: Final = b"shardis-dataset"
SAVE_FIELD: Final = b"shardis-save"
AOF_FIELD: Final = b"shardis-aof"
COPY_FIELD: Final = b"shardis-copy"
"""Marks a merged file, which has the first shard's header but the keys of all shards."""


@dataclass(frozen=True, slots=True)
class Stamp:
    """Where an RDB file comes from: which dataset, which SAVE or BGSAVE, and which shard.

    For a file from Redis or an earlier shardis release, only the time `created` is known.
    """

    created: int = 0
    save: str = ""
    index: int = 0
    shards: int = 0
    dataset: str = ""
    aof: str = ""

    def __str__(self) -> str:
        when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(self.created))
        if not self.save:
            return f"from an unidentified save ({when})"
        shard = f"shard {self.index} of {self.shards} " if self.shards else ""
        return f"{shard}from save {self.save} ({when})"


def new_save_id() -> str:
    """Return a unique save ID. IDs sort by their creation time."""
    return f"{time.time_ns():016x}{os.urandom(4).hex()}"


def stamp_fields(
    save: str, index: int = 0, shards: int = 0, aof: str = ""
) -> list[tuple[bytes, bytes]]:
    """Return the RDB aux fields for the file that shard `index` of `shards` is saving.

    `save` is the save's unique ID, and `aof` is the shard's AOF position from `recency.aof_ends`.
    For an AOF base file, pass only `save`: the AOF manifest already names the shard.
    """
    return [
        (DATASET_FIELD, active_dataset().encode()),
        (SAVE_FIELD, f"{save} {index} {shards}".encode()),
        (AOF_FIELD, aof.encode()),
    ]


def read_stamp(path: Path) -> Stamp | None:
    """Return an RDB file's origin: its dataset ID, save ID and shard number.

    Return None if the file's header is corrupt. Raises OSError.
    """
    fields = read_fields(path)
    if fields is None:
        return None
    words, dataset, aof = (
        fields.get(name, b"").decode("ascii", "replace")
        for name in (SAVE_FIELD, DATASET_FIELD, AOF_FIELD)
    )
    match words.split():
        case [save, index, shards] if save.isalnum() and is_number(index) and is_number(shards):
            dataset = dataset if dataset.isalnum() else ""
            return Stamp(created(path), save, int(index), int(shards), dataset, aof)
    return Stamp(created(path))


def is_newer(path: Path, other: Path) -> bool:
    """Whether the RDB headers show that `path` was saved after `other`. Raises OSError."""
    first, second = read_stamp(path), read_stamp(other)
    if first and second and first.save and second.save:
        return first.save > second.save
    if created(path) != created(other):
        return created(path) > created(other)
    # Both were created in the same second. Assume that `path` is newer, unless `other` is a merged
    # copy, which includes it.
    return bool(created(path)) and COPY_FIELD not in (read_fields(other) or {})
