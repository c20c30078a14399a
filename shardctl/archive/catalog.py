"""Which positions a set of objects can rebuild. No I/O.

Histories form a tree: after a promotion, the new replication ID shares its parent's bytes up to the
branch offset. Adjacent segments are merged, so the size depends on gaps and not on the stream.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from itertools import chain

from sortedcontainers import SortedList

from shardctl.archive.objects import Branch, Ended, Entry, Mark, Segment, Snapshot


class Catalog:
    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        self.snapshots: set[Snapshot] = set()
        self.branches: dict[str, Branch] = {}
        self._ended: dict[str, Ended] = {}
        self._tips: dict[str, Mark] = {}  # the last mark, by replication ID
        self._latest: Mark | None = None  # a cache
        self._ranges: dict[str, SortedList] = {}  # disjoint (start, end), by replication ID
        for entry in entries:
            self.add(entry)

    def add(self, entry: Entry) -> None:
        """Add an entry. O(log gaps), amortized"""
        self._latest = None
        if isinstance(entry, Snapshot):
            self.snapshots.add(entry)
        elif isinstance(entry, Branch):
            self.branches[entry.replid] = max(entry, self.branches.get(entry.replid, entry))
        elif isinstance(entry, Ended):
            self._ended[entry.replid] = max(entry, self._ended.get(entry.replid, entry))
        else:
            _advance_tips(self._tips, entry.marks)
            if entry.replid not in self._ranges:
                self._ranges[entry.replid] = SortedList()
            merge_range(self._ranges[entry.replid], entry.start, entry.end)

    def summary(self) -> list[Segment]:
        """Summarize all added segments as a few nameless ones with the same coverage. O(gaps)"""
        tips = {replid: (tip,) for replid, tip in self._tips.items()}
        return [
            Segment(start, end, 0, replid, tips.pop(replid, ()), "")
            for replid, ranges in self._ranges.items()
            for start, end in ranges
        ]

    def copy(self, *added: Entry) -> Catalog:
        """Return a copy with the `added` entries. O(snapshots + gaps)"""
        records = chain[Entry](self.branches.values(), self._ended.values())
        return Catalog(chain(self.snapshots, records, self.summary(), added))

    def overtaken(self, now: Mark) -> list[Ended]:
        """Return an `Ended` record for each other history that would look later than `now`.

        O(histories)
        """
        return [
            Ended(tip.offset, tip.replid)
            for tip in self._tips.values()
            if tip.replid != now.replid and tip.time_ms > now.time_ms
            if not self._has_ended(tip) and not self.includes(now, tip)
        ]

    def _has_ended(self, tip: Mark) -> bool:
        return tip.replid in self._ended and tip.offset <= self._ended[tip.replid].offset

    def tip(self, replid: str) -> Mark | None:
        """Return the last mark of a history, or else of an ancestor before the branch. O(depth)"""
        tips = ((self._tips.get(one), limit) for one, limit in self.lineage(replid).items())
        return next((tip for tip, limit in tips if tip and tip.offset <= limit), None)

    @property
    def latest(self) -> Mark | None:
        self._latest = self._latest or self.last_of(self._tips.values())
        return self._latest

    def last_of(self, marks: Iterable[Mark]) -> Mark | None:
        """Return the last mark by stream position, since a clock can step back.

        The clock decides only between histories that have diverged or are unrelated, and only if no
        follower has seen it step back between them. O(marks + histories * depth)
        """
        tips: dict[str, Mark] = {}
        _advance_tips(tips, marks)
        superseded = {
            tips[replid]
            for tip in tips.values()
            for replid, limit in self.lineage(tip.replid, tip.offset).items()
            if replid != tip.replid and replid in tips and tips[replid].offset <= limit
        }
        superseded.update(filter(self._has_ended, tips.values()))
        return max(tips.values(), key=lambda tip: (tip not in superseded, tip), default=None)

    def ends(self) -> list[Mark]:
        """The last mark of each history that no other continues, in clock order. O(histories²)"""
        tips = self._tips.values()
        return sorted(
            tip
            for tip in tips
            if tip != self.latest
            and not any(one != tip and self.includes(one, tip) for one in tips)
        )

    def includes(self, later: Mark | Snapshot, earlier: Mark | Snapshot) -> bool:
        """Whether one position has all the writes of another. O(depth)"""
        return earlier.offset <= self.lineage(later.replid, later.offset).get(earlier.replid, -1)

    def knows(self, replid: str) -> bool:
        """Return whether any entry names this history. O(snapshots)"""
        is_named = replid in self._ranges or replid in self.branches
        return is_named or any(one.replid == replid for one in self.snapshots)

    def lineage(self, replid: str, offset: int = sys.maxsize) -> dict[str, int]:
        """A history and its ancestors, each with the offset up to which it applies. O(depth)"""
        limits = {replid: offset}
        while (branch := self.branches.get(replid)) and branch.parent not in limits:
            replid, offset = branch.parent, min(offset, branch.offset)
            limits[replid] = offset
        return limits

    def bases(self, replid: str, offset: int = sys.maxsize) -> list[Snapshot]:
        """The snapshots on the way to a position, newest first. O(snapshots)"""
        limits = self.lineage(replid, offset)
        usable = (one for one in self.snapshots if one.offset <= limits.get(one.replid, -1))
        return sorted(usable, reverse=True)

    def reach(self, replid: str, offset: int) -> int:
        """Return how far a history's stream continues from an offset without a gap. O(gaps)"""
        for start, end in sorted(
            (start, min(end, limit))
            for history, limit in self.lineage(replid).items()
            for start, end in self._ranges.get(history, ())
        ):
            if start <= offset < end:
                offset = end
        return offset

    def covers(self, mark: Mark) -> bool:
        """Return whether the state at a mark can be restored. O(snapshots + gaps)"""
        bases = self.bases(mark.replid, mark.offset)
        return bool(bases) and self.reach(mark.replid, bases[0].offset) >= mark.offset

    def resume_offset(
        self, replid: str, backlog_start: int, *, partial: bool = False
    ) -> int | None:
        """The first missing offset that the backlog can still supply. O(snapshots * gaps)

        A `partial` catalog lacks older objects, so each segment is assumed to have a snapshot.
        """
        starts = [base.offset for base in self.bases(replid)]
        for history, limit in self.lineage(replid).items() if partial else ():
            starts += (start for start, _ in self._ranges.get(history, ()) if start <= limit)
        ends = (self.reach(replid, start) for start in starts)
        return min((end for end in ends if end >= backlog_start), default=None)

    def is_abandoned(self, mark: Mark) -> bool:
        """Whether a failover has discarded writes that the mark includes. O(depth)"""
        current = self.lineage((self.latest or mark).replid)
        for replid, offset in self.lineage(mark.replid, mark.offset).items():
            if replid in current:
                return mark.offset > min(offset, current[replid])
        return False


def merge_range(ranges: SortedList, start: int, end: int) -> int:
    """Add to disjoint ranges, and return how much their total length has grown."""
    at, removed = ranges.bisect_right((end, sys.maxsize)), 0
    while at and ranges[at - 1][1] >= start:
        at -= 1
        other = ranges.pop(at)
        start, end = min(start, other[0]), max(end, other[1])
        removed += other[1] - other[0]
    ranges.add((start, end))
    return end - start - removed


def _advance_tips(tips: dict[str, Mark], marks: Iterable[Mark]) -> None:
    for mark in marks:
        tip = tips.get(mark.replid, mark)
        if (mark.offset, mark.time_ms) >= (tip.offset, tip.time_ms):
            tips[mark.replid] = mark
