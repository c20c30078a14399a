"""Merges a backup's small pieces of replication stream (segments) into larger objects (packs).

Small packs are later merged again, with others from the same period of at most an hour.

A merge never loses data, even if two backup processes compact at once. The new pack gets all the
bytes and restore points of the originals. They are deleted only after the pack has been uploaded,
verified and added to the index.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from typing import Final

from shardctl.backup.archive import index
from shardctl.backup.archive.objects import (
    MARK_SECONDS_MAX,
    PACKS,
    Mark,
    Segment,
    pack_head,
    parse,
    read_segment,
    upload,
)
from shardctl.backup.archive.stores import CorruptError, MissingError, Store, in_parallel

FRESH_SEGMENTS_MAX: Final = 30
PACK_BYTES_MAX: Final = 16 << 20
PACK_SECONDS_MAX: Final = 3600
"""Retention deletes whole packs, so packs are merged only within a period this long."""
ROUND_SEGMENTS_MAX: Final = 20_000
ROUND_BYTES_MAX: Final = 1 << 30

_log = logging.getLogger("shardctl.backup")


class Compactor:
    def __init__(self, store: Store, scratch: Path, period_seconds: float) -> None:
        self._store, self._scratch = store, scratch
        self.period_seconds = period_seconds
        self._corrupt: set[str] = set()
        self._replaced: list[str] = []  # obsolete objects that have yet to be deleted

    def is_due(self, names: Collection[str]) -> bool:
        fresh = sum(x.startswith(("stream-", "pack-")) and x not in self._corrupt for x in names)
        indexes = sum(name.startswith(index.INDEX) for name in names)
        has_packs = any(name.startswith(PACKS) for name in names)
        return fresh >= FRESH_SEGMENTS_MAX or indexes != has_packs

    def run(self) -> None:
        """Merge stream segments into larger objects (packs), and delete the merged originals.

        One call merges about ROUND_BYTES_MAX bytes at most. Raises StoreError, OSError.
        """
        # Do this first: if the store refuses deletions, new packs would only duplicate data.
        self._delete_replaced()
        entries = parse(set(index.list_all(self._store)) - self._corrupt)
        segments = sorted(one for one in entries if isinstance(one, Segment))
        packs = [one for one in segments if one.name.startswith(PACKS)]
        fresh = [one for one in segments if not one.name.startswith(PACKS)]
        open_periods = {self._period(one) for one in fresh[-FRESH_SEGMENTS_MAX:]}
        groups = list(_plan(fresh[:ROUND_SEGMENTS_MAX]))
        for period, members in groupby(sorted(packs, key=self._period), self._period):
            if period not in open_periods:
                groups += (group for group in _plan(members) if len(group.parts) > 1)
        merged: set[str] = set()
        needed: set[str] = set()  # still needed by a failed group; a segment can be in several
        added: list[str] = []
        budget = ROUND_BYTES_MAX
        try:
            while groups and budget > 0:
                group = groups[0]
                if pack := self._merge(group):
                    added.append(pack)
                (merged if pack else needed).update(group.names)
                budget -= group.end - group.start
                groups.pop(0)
        finally:
            replaced = sorted(merged.difference(needed, *(one.names for one in groups)))
            old_indexes = index.write(self._store, self._scratch, added, replaced)
            self._replaced = old_indexes + replaced
        self._delete_replaced()

    def _period(self, segment: Segment) -> int:
        return segment.time_ms // max(int(min(self.period_seconds, PACK_SECONDS_MAX) * 1000), 1)

    def _delete_replaced(self) -> None:
        list(in_parallel(self._store.delete, self._replaced))
        self._replaced = []

    def _merge(self, group: _Group) -> str | None:
        """Merge the segments of `group` into one object (a pack), and upload it.

        Return the pack's name, or None if one of the segments is missing or corrupt.
        """
        marks: set[Mark] = set()
        chunks, offset = [], group.start
        try:
            contents = in_parallel(self._read, [segment for segment, _ in group.parts])
            for (segment, part), (found, data) in zip(group.parts, contents, strict=True):
                marks.update(found if segment.is_pack else part.marks)
                if part.end > offset:
                    chunks.append(data[offset - segment.start :])
                    offset = part.end
        except MissingError, CorruptError:  # missing: another backup process merged it first
            return None
        time_ms = max(part.time_ms for _, part in group.parts)
        stem, head = pack_head(group.parts[0][1].replid, group.start, offset, time_ms, marks)
        return upload(self._store, PACKS + stem, [head, *chunks], self._scratch)

    def _read(self, segment: Segment) -> tuple[list[Mark], bytes]:
        try:
            return read_segment(self._store, segment)
        except CorruptError as error:
            _log.warning("%s", error)
            self._corrupt.add(segment.name)
            raise


@dataclass(slots=True)
class _Group:
    """The stream segments to merge into one object. They have no gap in offsets or in time."""

    start: int
    end: int
    seconds: tuple[int, int] | None = None
    # Pairs of a stored segment and the part of it that belongs to this group.
    parts: list[tuple[Segment, Segment]] = field(default_factory=list)

    @property
    def names(self) -> list[str]:
        return [segment.name for segment, _ in self.parts]

    def add(self, segment: Segment, part: Segment) -> bool:
        size = max(part.end, self.end) - self.start
        if self.parts and (part.start > self.end or size > PACK_BYTES_MAX):
            return False
        if part.marks:
            first, last = min(part.marks).second, max(part.marks).second
            low, high = self.seconds or (first, last)
            is_gap = max(first - high, low - last) > MARK_SECONDS_MAX
            if is_gap or (self.parts and high - low >= PACK_SECONDS_MAX):
                return False
            self.seconds = min(low, first), max(high, last)
        self.end = max(self.end, part.end)
        self.parts.append((segment, part))
        return True


def _plan(segments: Iterable[Segment]) -> Iterator[_Group]:
    parts = sorted((part.replid, part, one) for one in segments for part in _split_at_gaps(one))
    for _, history in groupby(parts, lambda item: item[0]):
        groups: list[_Group] = []
        for _, part, segment in history:
            if not groups or not groups[-1].add(segment, part):
                groups.append(_Group(part.start, part.end))
                groups[-1].add(segment, part)
        yield from groups


def _split_at_gaps(segment: Segment) -> list[Segment]:
    """Split a segment whose restore points (marks) may have a gap in time between them.

    Segments are merged into packs, and a pack must not span such a gap. So return one part per
    mark, with all the data in the first part. If no split is needed, return [segment].
    """
    marks = sorted(segment.marks)
    if segment.is_pack or not marks or marks[-1].second - marks[0].second <= MARK_SECONDS_MAX:
        return [segment]
    later = (segment._replace(start=segment.end, marks=(mark,)) for mark in marks[1:])
    return [segment._replace(marks=(marks[0],), time_ms=marks[0].time_ms), *later]
