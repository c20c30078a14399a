"""Tracks the indexes and fields that have never been complete, also across restarts and on copies.

Only these *first builds* are limited by maxmemory. Complete means over all the present keys, so
SWAPDB and SKIPINITIALSCAN lead to first builds too. Any other index is rebuilt in full, and so is
one without a record, such as one that an earlier release has stored.

The record is `FT._RESTOREIFNX BUILT name count`, in this shard's AOF and snapshots. FT.ALTER only
appends fields, so a count identifies the complete ones. Copies learn the same from a `Verdict`,
which only the first shard sends, since all shards stop a build together.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from persistence.rdb.definitions import RESTORE
from protocol.modules import BUILT
from protocol.numbers import parse_int64
from shards.lane.effects import TO_AOF, TO_REPLICAS
from shards.modules.search.index.notes import FITS, Verdict

if TYPE_CHECKING:
    from collections.abc import Callable

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

ALL: Final = b"all"


def is_first_build(index: Index) -> bool:
    """Whether a running build of `index` includes fields that have never been complete."""
    return index.built_fields == 0 or (index.built_fields is not None and index.is_adding_fields)


def record_of(index: Index) -> list[bytes]:
    count = index.recorded_fields
    return [RESTORE, BUILT, index.definition.name, ALL if count is None else b"%d" % count]


def verdict_on(index: Index) -> Verdict:
    """A rebuild that only this server had no room for is no reason to stop a copy's."""
    return FITS if index.built_fields is None else Verdict(index.built_fields, index.kept_fields)


class FirstBuilds:
    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self.indexes: set[Index] = set()
        """Includes all those whose state or records may be outdated."""

    def begin(self, index: Index, built_fields: int) -> None:
        """Note that the fields after the first `built_fields` have never been complete. O(1)"""
        if index.built_fields is None or built_fields < index.built_fields:
            index.built_fields = built_fields
        self.indexes.add(index)

    def load(self, index: Index, count: bytes) -> None:
        """Apply a record. O(1)"""
        index.built_fields = index.recorded_fields = parse_int64(count)
        self.indexes.add(index)

    def load_verdict(self, index: Index, verdict: Verdict) -> None:
        """Apply a note from a file or from the primary. O(1)"""
        index.verdict = verdict
        if verdict != FITS or not (index.stop or index.is_partial):
            index.built_fields = verdict.built_fields
        self.indexes.add(index)

    def note_finished(self, is_building: Callable[[Index], bool]) -> None:
        """Count the complete fields of the indexes that are not being built. O(their fields)"""
        for index in self.indexes:
            if not (index.is_abandoned or is_building(index)):
                index.former_size = 0
                if index.built_fields is not None and not index.is_partial:
                    fields = enumerate(index.definition.fields)
                    first = next((at for at, one in fields if one.name in index.pending), None)
                    index.built_fields = None if first is None else max(first, index.built_fields)

    def record(self, index: Index) -> None:
        """Update an index's records. Call this outside commands and transactions. O(fields)

        Without maxmemory, a running build needs none.
        """
        ctx, limit = self._ctx, self._ctx.runner.memory_limit
        is_needed = limit.maximum > 0 or index.stop is not None
        if index.built_fields != index.recorded_fields and (
            is_needed or index.recorded_fields is not None
        ):
            index.recorded_fields = index.built_fields
            with ctx.effects.only(TO_AOF):
                ctx.propagate(record_of(index), 0)
        verdict = index.verdict if ctx.keyspace.replica else verdict_on(index)
        if verdict != index.verdict and (is_needed or index.verdict != FITS):
            index.verdict = verdict
            with ctx.effects.only(TO_AOF | TO_REPLICAS if limit.is_first else TO_AOF):
                ctx.propagate(verdict.as_note(index.definition.name).as_command(), 0)
