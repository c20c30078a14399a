"""Remembers how large each index was, so that its rebuild has a claim to that much memory.

Writes cannot take the memory that a rebuild has yet to use again, and maxmemory stops a build only
once the index has outgrown its former size. Each shard notes the sizes in its AOF and snapshots.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.slots import SLOTS
from shards.lane.effects import TO_AOF
from shards.modules.search.index.notes import SIZE, Note

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

DRIFT_SHARE: Final = 1 / 32
DRIFT_BYTES_MIN: Final = 4096
"""The AOF gets a new note once the size has changed by the larger of these two."""


def _drift_max(size: int) -> int:
    return max(int(size * DRIFT_SHARE), DRIFT_BYTES_MIN)


class FormerSizes:
    def __init__(self, ctx: Context, sizes: Mapping[Index, int]) -> None:
        self._ctx, self._sizes = ctx, sizes

    def remember(self, index: Index) -> None:
        """Call this before an index is built over other keys than it has. O(1)"""
        index.former_size = max(index.former_size, self._sizes[index])

    def growth(self, index: Index) -> int:
        """Return by how much an index has clearly outgrown its former size, if it has one. O(1)"""
        former = index.former_size
        return self._sizes[index] - (former and former + 2 * _drift_max(former))

    def unused(self, building: Iterable[Index]) -> int:
        """Return how many bytes these indexes have yet to take again. O(indexes)"""
        return sum(max(index.former_size - self._sizes.get(index, 0), 0) for index in building)

    def is_outdated(self, index: Index) -> bool:
        """Whether the AOF needs a new note. Without maxmemory, nothing depends on one. O(1)"""
        recorded = index.recorded_size
        is_needed = recorded or self._ctx.runner.memory_limit.maximum
        return bool(is_needed) and abs(self._sizes[index] - recorded) > _drift_max(recorded)

    def record(self, index: Index) -> None:
        """Note the size of an index that is not being built, if it has changed enough."""
        if self.is_outdated(index):
            index.recorded_size, index.recorded_slots = self._sizes[index], self._slots()
            with self._ctx.effects.only(TO_AOF):
                self._ctx.propagate(self._note(index, index.recorded_size).as_command(), 0)

    def hints(self, index: Index, *, is_building: bool) -> list[list[bytes]]:
        if not index.recorded_size:
            return []
        if index.former_size or is_building:
            name = index.definition.name
            return [Note(SIZE, index.recorded_size, index.recorded_slots, name).as_hint()]
        return [self._note(index, self._sizes[index]).as_hint()]

    def load(self, index: Index, note: Note) -> None:
        """Apply a note, which may come from a shard with more or fewer slots."""
        index.recorded_size, index.recorded_slots = max(note.first, 0), note.second
        self.recall(index)

    def recall(self, index: Index) -> None:
        """Take the recorded size as the former one. A shard knows its slots only after loading."""
        index.former_size = index.recorded_size * self._slots() // max(index.recorded_slots, 1)

    def _note(self, index: Index, size: int) -> Note:
        return Note(SIZE, size, self._slots(), index.definition.name)

    def _slots(self) -> int:
        slots = self._ctx.own_slots
        return SLOTS if slots is None else SLOTS - slots.count(0)
