"""Works out which points in time can be restored from a set of backup objects. No I/O.

A *mark* is a point in time, with the server's replication ID and offset at that time. Restoring it
takes an earlier snapshot, and the whole replication stream from that snapshot to the mark. The
stream is stored in pieces called *segments*.

The stream of one replication ID is a *history*. A promotion starts a new history, which branches
off the old one at some offset. So a restore may begin in one history and end in a descendant.

A catalog merges the offset ranges of adjacent segments. Its size therefore depends on the number of
gaps in the stream, and not on the stream's length.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from itertools import chain

from sortedcontainers import SortedList

from shardctl.backup.archive.objects import Branch, Ended, Entry, Mark, Segment, Snapshot


class Catalog:
    def __init__(self, entries: Iterable[Entry] = ()) -> None:
        self.snapshots: set[Snapshot] = set()
        self.branches: dict[str, Branch] = {}
        self._ended: dict[str, Ended] = {}
        self._tips: dict[str, Mark] = {}  # the last mark, by replication ID
        self._latest: Mark | None = None  # caches `latest`
        self._ranges: dict[str, SortedList] = {}  # disjoint (start, end), by replication ID
        for entry in entries:
            self.add(entry)

    def add(self, entry: Entry) -> None:
        """Add a backup object. Amortized O(log n) for n gaps in the stored replication stream."""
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
        """Return one `Segment` for each unbroken range of the stored replication stream. O(gaps)

        These segments are not real objects. They hold just enough for another catalog to learn the
        same ranges, and the last recorded point of each replication ID.
        """
        # Each replication ID's last mark goes into its first segment.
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
        """Return new `Ended` records for old replication IDs whose timestamps lie in the future.

        `now` is the server's current time and position. If its clock has stepped back, an old ID
        can look newer than the current one. The records correct that. O(replication IDs)
        """
        return [
            Ended(tip.offset, tip.replid)
            for tip in self._tips.values()
            if tip.replid != now.replid and tip.time_ms > now.time_ms
            # Skip an ID that already has a record, or whose writes are all in the current data.
            if not self._has_ended(tip) and not self.includes(now, tip)
        ]

    def _has_ended(self, tip: Mark) -> bool:
        return tip.replid in self._ended and tip.offset <= self._ended[tip.replid].offset

    def tip(self, replid: str) -> Mark | None:
        """Return the last point recorded for the replication ID `replid`, or None. O(ancestors)

        Right after a failover, the new ID has no points yet. Then return the last point of an
        earlier ID, if the new ID's data includes that point.
        """
        tips = ((self._tips.get(one), limit) for one, limit in self.lineage(replid).items())
        return next((tip for tip, limit in tips if tip and tip.offset <= limit), None)

    @property
    def latest(self) -> Mark | None:
        self._latest = self._latest or self.last_of(self._tips.values())
        return self._latest

    def last_of(self, marks: Iterable[Mark]) -> Mark | None:
        """Return the most recent of the recorded points `marks`, or None if there are none.

        Replication offsets decide where possible, because the clock can step back. Timestamps are
        the last resort. O(marks + replication IDs * ancestors per ID)
        """
        tips: dict[str, Mark] = {}
        _advance_tips(tips, marks)
        # An ID's last mark loses if another ID continues from it, or if it has an `Ended` record.
        superseded = {
            tips[replid]
            for tip in tips.values()
            for replid, limit in self.lineage(tip.replid, tip.offset).items()
            if replid != tip.replid and replid in tips and tips[replid].offset <= limit
        }
        superseded.update(filter(self._has_ended, tips.values()))
        return max(tips.values(), key=lambda tip: (tip not in superseded, tip), default=None)

    def ends(self) -> list[Mark]:
        """Return the last point of each replication ID that is a dead end, in time order.

        For example, an old primary's ID is a dead end if a failover discarded its last writes. The
        backup's latest point is never included. O(replication IDs²)
        """
        tips = self._tips.values()
        return sorted(
            tip
            for tip in tips
            if tip != self.latest
            and not any(one != tip and self.includes(one, tip) for one in tips)
        )

    def includes(self, later: Mark | Snapshot, earlier: Mark | Snapshot) -> bool:
        """Return whether the data at position `later` has every write up to `earlier`.

        A position is a replication ID and offset. O(ancestors of `later`'s ID)
        """
        return earlier.offset <= self.lineage(later.replid, later.offset).get(earlier.replid, -1)

    def knows(self, replid: str) -> bool:
        """Return whether the backup has any record of the replication ID `replid`. O(snapshots)

        That can be a snapshot, stream data, or a record of which ID it branched from.
        """
        is_named = replid in self._ranges or replid in self.branches
        return is_named or any(one.replid == replid for one in self.snapshots)

    def lineage(self, replid: str, offset: int = sys.maxsize) -> dict[str, int]:
        """Return `replid` and its ancestors, each with the offset up to which its stream applies.

        For example, if a failover started ID B from ID A at offset 100, then `lineage(B, 150)` is
        {B: 150, A: 100}, and `lineage(B, 80)` is {B: 80, A: 80}. O(ancestors)
        """
        limits = {replid: offset}
        while (branch := self.branches.get(replid)) and branch.parent not in limits:
            replid, offset = branch.parent, min(offset, branch.offset)
            limits[replid] = offset
        return limits

    def bases(self, replid: str, offset: int = sys.maxsize) -> list[Snapshot]:
        """Return the snapshots from which a restore to `offset` of `replid` could start.

        They are sorted newest first. They include snapshots of the replication IDs that `replid`
        descends from, if taken before the streams diverged. O(snapshots)
        """
        limits = self.lineage(replid, offset)
        usable = (one for one in self.snapshots if one.offset <= limits.get(one.replid, -1))
        return sorted(usable, reverse=True)

    def reach(self, replid: str, offset: int) -> int:
        """Return the offset up to which the stream of `replid` is stored without a gap.

        The search starts at `offset`, which is returned if nothing follows it. O(gaps)
        """
        for start, end in sorted(
            (start, min(end, limit))
            for history, limit in self.lineage(replid).items()
            for start, end in self._ranges.get(history, ())
        ):
            if start <= offset < end:
                offset = end
        return offset

    def covers(self, mark: Mark) -> bool:
        """Return whether the backup can restore the point in time `mark`. O(snapshots + gaps)

        That takes a snapshot at or before `mark`, and the whole replication stream between them.
        """
        bases = self.bases(mark.replid, mark.offset)
        return bool(bases) and self.reach(mark.replid, bases[0].offset) >= mark.offset

    def resume_offset(
        self, replid: str, backlog_start: int, *, partial: bool = False
    ) -> int | None:
        """Return the offset from which to resume with PSYNC, or None if a full sync is needed.

        This is the lowest offset at which the stored stream breaks off, and which the server's
        backlog still has. The backlog begins at `backlog_start`. Pass `partial` if this catalog may
        lack some of the backup's snapshots. O(snapshots * gaps)
        """
        # Only a range of the stream that follows a snapshot is worth continuing. With `partial`,
        # any range may follow one.
        starts = [base.offset for base in self.bases(replid)]
        for history, limit in self.lineage(replid).items() if partial else ():
            starts += (start for start, _ in self._ranges.get(history, ()) if start <= limit)
        ends = (self.reach(replid, start) for start in starts)
        return min((end for end in ends if end >= backlog_start), default=None)

    def is_abandoned(self, mark: Mark) -> bool:
        """Return whether the data at `mark` includes writes that a failover discarded.

        `mark` is a position in the backup: a replication ID and offset. O(ancestors of the IDs)
        """
        current = self.lineage((self.latest or mark).replid)
        for replid, offset in self.lineage(mark.replid, mark.offset).items():
            if replid in current:
                return mark.offset > min(offset, current[replid])
        return False


def merge_range(ranges: SortedList, start: int, end: int) -> int:
    """Merge (start, end) into the disjoint `ranges`. Return how much their total length grew."""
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
