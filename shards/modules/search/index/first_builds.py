"""Tracks the indexes and fields that have never been complete, also across restarts.

Only these *first builds* are limited by maxmemory. Whatever has answered queries before is rebuilt
in full, and so is an index without a record, such as one that an earlier release has stored.

The record is `FT._RESTOREIFNX BUILT name count`, in this shard's AOF and snapshots. FT.ALTER only
appends fields, so a count identifies the complete ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from persistence.rdb.definitions import RESTORE
from protocol.modules import BUILT
from protocol.numbers import parse_int64
from shards.lane.effects import TO_AOF

if TYPE_CHECKING:
    from collections.abc import Container

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

ALL: Final = b"all"


def is_first_build(index: Index) -> bool:
    """Whether a running build of `index` includes fields that have never been complete."""
    return index.built_fields == 0 or (index.built_fields is not None and index.is_adding_fields)


def record_of(index: Index) -> list[bytes]:
    count = index.recorded_fields
    return [RESTORE, BUILT, index.definition.name, ALL if count is None else b"%d" % count]


class FirstBuilds:
    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self.indexes: set[Index] = set()
        """Includes all those that are incomplete, or recorded as such."""

    def begin(self, index: Index, built_fields: int) -> None:
        """Note that the fields after the first `built_fields` have never been complete. O(1)"""
        if index.built_fields is None or built_fields < index.built_fields:
            index.built_fields = built_fields
        self.indexes.add(index)

    def load(self, index: Index, count: bytes) -> None:
        """Apply a record. O(1)"""
        index.built_fields = index.recorded_fields = parse_int64(count)
        self.indexes.add(index)

    def note_finished(self, building: Container[Index]) -> None:
        """Count the complete fields of the indexes that are not `building`. O(their fields)"""
        for index in list(self.indexes):
            if index.built_fields is None:
                if index.recorded_fields is None:
                    self.indexes.remove(index)
            elif not (index in building or index.is_abandoned):
                fields = enumerate(index.definition.fields)
                stopped = (at for at, field in fields if field.name in index.pending)
                first = next(stopped, None)
                index.built_fields = None if first is None else max(first, index.built_fields)

    def unrecorded(self) -> list[Index]:
        """Return the indexes whose record is outdated. O(first builds)

        Without maxmemory, a running build needs none.
        """
        is_limited = self._ctx.runner.memory_limit.maximum > 0
        return [
            index
            for index in self.indexes
            if index.built_fields != index.recorded_fields
            and (is_limited or index.stop is not None or index.recorded_fields is not None)
        ]

    def record(self) -> None:
        """Update the records. Call this outside commands and transactions. O(first builds)"""
        for index in self.unrecorded():
            index.recorded_fields = index.built_fields
            with self._ctx.effects.only(TO_AOF):
                self._ctx.propagate(record_of(index), 0)
