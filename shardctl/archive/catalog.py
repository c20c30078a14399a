"""Works out which replication offsets can be restored from a set of backup objects. No I/O.

It uses these terms:

- A *history* is the replication stream under one replication ID. A promotion starts a new history,
  which branches off the old one at some offset.
- A *segment* is a stored piece of a history.
- A *mark* records the server's replication ID and offset at some point in time.

The offset ranges of adjacent segments are merged. So a catalog's size depends on the number of gaps
in the stream, and not on the length of the stream.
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
        self._latest: Mark | None = None  # caches `latest`
        self._ranges: dict[str, SortedList] = {}  # disjoint (start, end), by replication ID
        for entry in entries:
            self.add(entry)

    def add(self, entry: Entry) -> None:
        """Add a backup object to the catalog.

        It is a snapshot, a piece of the replication stream, or a record of the offset at which a
        replication ID began or ended. Amortized O(log n) for n gaps in the cataloged stream.
        """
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
        """Summarize the stored stream as one `Segment` per contiguous range of offsets. O(gaps)

        These segments do not refer to stored objects. They hold just enough to build a catalog with
        the same ranges and latest restore points (marks) as this one. Each replication ID's latest
        mark is put in the first segment of that ID.
        """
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
        """Find old replication IDs that look like the newest because the clock went back.

        `now` is the server's current time, replication ID and offset. For each other ID with a
        timestamp after that time, return an `Ended` record, which marks the ID as superseded.

        An ID is skipped if it is already marked, or if the current ID's history includes all of its
        writes. O(replication IDs)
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
        """Return the last mark (a timestamped stream position) of a replication ID, or None.

        If the ID has no marks yet, use the last mark of its nearest ancestor: an ID that it
        descends from through failovers. An ancestor is skipped if that mark lies past the offset at
        which the two streams diverged. O(ancestors)
        """
        tips = ((self._tips.get(one), limit) for one, limit in self.lineage(replid).items())
        return next((tip for tip, limit in tips if tip and tip.offset <= limit), None)

    @property
    def latest(self) -> Mark | None:
        self._latest = self._latest or self.last_of(self._tips.values())
        return self._latest

    def last_of(self, marks: Iterable[Mark]) -> Mark | None:
        """Return the latest of `marks` (timestamped stream positions), or None if there are none.

        Marks are compared by stream position, since a clock can step back. Positions cannot be
        compared if their replication IDs have diverged or are unrelated. In that case, a mark is
        older if the backup records its ID as superseded (`Ended`). Otherwise the timestamps decide.

        O(marks + replication IDs * ancestors per ID)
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
        """Return the last recorded point of each abandoned replication history, in time order.

        A history is the stream of one replication ID. It is abandoned if no other history continues
        from its last point, and that point is not the catalog's latest. O(histories²)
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
        """Return {replication ID: last offset} for the streams that lead to `replid` at `offset`.

        For example, if B branched from A at offset 100, `lineage(B, 150)` is {B: 150, A: 100}. No
        offset in the result exceeds `offset`. O(ancestors)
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
        """Return whether the backup can restore the data as of `mark`, a replication position.

        It can if it has a snapshot from no later than `mark`, and the whole replication stream from
        that snapshot to `mark`. O(snapshots + gaps)
        """
        bases = self.bases(mark.replid, mark.offset)
        return bool(bases) and self.reach(mark.replid, bases[0].offset) >= mark.offset

    def resume_offset(
        self, replid: str, backlog_start: int, *, partial: bool = False
    ) -> int | None:
        """Return the offset from which to resume with PSYNC, or None if a full sync is needed.

        Each snapshot is followed by an unbroken range of the stored replication stream. The end of
        any such range is a candidate. The result is the lowest candidate that is still in the
        server's backlog, which begins at `backlog_start`.

        Set `partial` if this catalog may omit the backup's older snapshots. The end of every stored
        range is then a candidate. O(snapshots * gaps)
        """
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
