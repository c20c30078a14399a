"""Reads an archive: the times that it covers, and the stream up to one of them."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from shardctl.archive.catalog import Catalog
from shardctl.archive.objects import (
    Mark,
    Segment,
    Snapshot,
    expiry_times,
    format_time,
    parse,
    unpack,
)
from shardctl.archive.stores import ArchiveError, Store

MARK_SECONDS_MAX: Final = 2
"""Marks further apart than this have a gap between them."""
DOWNLOADS_MAX: Final = 8


@dataclass(slots=True)
class Period:
    """Consecutive seconds, both ends included."""

    first: int
    last: int
    abandoned: bool
    problem: str  # why they cannot be restored


class Archive:
    """The contents of a store at one moment. Every method raises ArchiveError."""

    def __init__(self, store: Store) -> None:
        self.store = store
        names = list(store.names())
        entries, cutoff_ms = list(parse(names)), max(expiry_times(names), default=0)
        self.catalog = Catalog(entries)
        self.segments = sorted(one for one in entries if isinstance(one, Segment))
        marks = sorted(mark for segment in self.segments for mark in segment.marks)
        self.marks = [one for one in marks if one.time_ms >= cutoff_ms or self.catalog.covers(one)]
        if not self.marks or (latest := self.catalog.latest) is None:
            raise ArchiveError(f"{store} has no continuous backup, or it covers no time yet")
        self.latest = latest  # `marks` is in clock order, which may differ

    def problem(self, mark: Mark) -> str:
        """Name the piece that a mark lacks, if any."""
        bases = self.catalog.bases(mark.replid, mark.offset)
        if not bases:
            return f"{self.store}/snapshot-{mark.replid}-* or its branch record is missing"
        if (end := self.catalog.reach(mark.replid, bases[0].offset)) >= mark.offset:
            return ""
        *_, replid = (one for one, last in self.catalog.lineage(mark.replid).items() if last > end)
        return f"{self.store}/stream-{replid}-{end:016}-* is missing"

    def lost_segments(self, since_ms: int, until_ms: int) -> Iterator[str]:
        """After a gap the stream resumes at a snapshot. Any other hole is a lost object."""
        for segment in self.segments:
            start = Mark(segment.time_ms, segment.replid, segment.start)
            is_wanted = since_ms <= start.time_ms <= until_ms
            if (
                is_wanted
                and self.catalog.bases(start.replid, start.offset)
                and (problem := self.problem(start))
            ):
                yield problem

    def periods(self) -> list[Period]:
        periods: list[Period] = []
        for mark in self.marks:
            state = self.catalog.is_abandoned(mark), self.problem(mark)
            is_adjacent = periods and mark.second - periods[-1].last <= MARK_SECONDS_MAX
            if is_adjacent and state == (periods[-1].abandoned, periods[-1].problem):
                periods[-1].last = mark.second
            else:
                periods.append(Period(mark.second, mark.second, *state))
        return periods

    def mark_at(self, second: int | None) -> Mark:
        """The last mark up to a covered second; by default the latest."""
        if second is None:
            return self.latest
        before = next((one for one in reversed(self.marks) if one.second <= second), None)
        after = next((one for one in self.marks if one.second >= second), None)
        problem = ""
        if before and after:
            if before.second < second:  # its own mark may be in a lost segment
                lost = self.lost_segments(before.time_ms, after.time_ms)
                problem = next(lost, self.problem(after))
            if not problem and after.second - before.second <= MARK_SECONDS_MAX:
                return before
        nearest = " and ".join(format_time(one.second) for one in (before, after) if one)
        raise ArchiveError(
            f"{format_time(second)} is not covered. " + (problem or f"Nearest: {nearest}")
        )

    def base_of(self, mark: Mark) -> Snapshot:
        if problem := self.problem(mark):
            raise ArchiveError(problem)
        return self.catalog.bases(mark.replid, mark.offset)[0]

    def stream(self, base: Snapshot, mark: Mark) -> Iterator[bytes]:
        """The bytes between a snapshot and a mark. The segments of two followers overlap."""
        limits, offset = self.catalog.lineage(mark.replid, mark.offset), base.offset
        pieces = []
        for segment in self.segments:
            end = min(segment.end, limits.get(segment.replid, -1))
            if segment.start <= offset < end:
                pieces.append((segment.name, slice(offset - segment.start, end - segment.start)))
                offset = end
        assert offset == mark.offset

        def download(piece: tuple[str, slice]) -> bytes:
            return b"".join(unpack(self.store, piece[0]))[piece[1]]

        with ThreadPoolExecutor(DOWNLOADS_MAX) as pool:
            for at in range(0, len(pieces), DOWNLOADS_MAX):
                yield from pool.map(download, pieces[at : at + DOWNLOADS_MAX])
