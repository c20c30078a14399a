"""Reads a continuous backup: the times it can restore, and the replication stream up to a time."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest

from shardctl.backup.archive import index
from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.objects import (
    EXPIRED,
    MARK_SECONDS_MAX,
    PACKS,
    Mark,
    Segment,
    Snapshot,
    expired_offsets,
    format_time,
    marker_time,
    parse,
    read_segment,
    stream_order,
)
from shardctl.backup.archive.segmenter import IDLE_SECONDS_MAX
from shardctl.backup.archive.stores import (
    ArchiveError,
    CorruptError,
    MissingError,
    Store,
    in_parallel,
)


@dataclass(slots=True)
class Period:
    """A range of Unix seconds in a backup, from `first` to `last` inclusive."""

    first: int
    last: int
    abandoned: bool
    problem: str  # why the period cannot be restored, or "" if it can


class Archive:
    """A read-only view of a continuous backup, as listed at one moment.

    It keeps working while the backup process merges objects. With `use_index=False`, it lists all
    objects instead of trusting the backup's index. Any method may raise ArchiveError.
    """

    def __init__(self, store: Store, *, use_index: bool = True) -> None:
        self.store = store
        names = list(store.names())
        self._floors, self._cutoff_ms = expired_offsets(names), marker_time(EXPIRED, names)
        names += index.pack_names(store) if use_index else store.names(PACKS)
        entries = list(parse(names))
        self.catalog = Catalog(entries)
        if use_index and self._has_hole():  # the index may have been made from a stale listing
            entries = list(parse({*names, *index.list_all(store)}))
            self.catalog = Catalog(entries)
        self.segments = sorted(one for one in entries if isinstance(one, Segment))
        self._unreadable: set[str] = set()
        marks = (mark for segment in self.segments for mark in segment.marks)
        self.outline = sorted(filter(self._is_retained, marks))
        """The marks known from object names alone. They include both ends of every time gap."""
        if not self.outline or (latest := self.catalog.latest) is None:
            raise ArchiveError(f"{store} has no continuous backup, or it covers no time yet")
        self.latest = latest  # not always last in `outline`, since the clock can step back

    def marks_of(self, segment: Segment) -> list[Mark]:
        marks = list(segment.marks)
        if segment.is_pack and marks:
            try:
                marks, _ = read_segment(self.store, segment)
            except MissingError:  # perhaps merged into a larger pack
                self._unreadable.add(segment.name)
                self._relist()
                for other in self.segments:
                    is_inside = other.start <= segment.start <= segment.end <= other.end
                    if is_inside and any(a <= marks[0] <= marks[-1] <= b for a, b in other.spans):
                        return self.marks_of(other)
                raise
        return list(filter(self._is_retained, marks))

    def first_mark_from(self, offset: int, until: Mark) -> Mark:
        """Return the first restore point at or after the replication offset `offset`.

        Only points that lead up to the point `until` count. If there is none, return `until`.
        """
        limits = self.catalog.lineage(until.replid, until.offset)
        later = [until, *self.outline]
        for segment in self.segments:
            offsets = [mark.offset for mark in segment.marks]
            if offsets and segment.replid in limits and min(offsets) < offset <= max(offsets):
                later += self.marks_of(segment)
        usable = (one for one in later if offset <= one.offset <= limits.get(one.replid, -1))
        return min(usable, key=stream_order, default=until)

    def _has_hole(self) -> bool:
        starts = (Mark(0, one.replid, one.start) for one in self.catalog.summary())
        retained = (one for one in starts if one.offset >= self._floors.get(one.replid, 0))
        return not all(map(self.catalog.covers, retained))

    def _is_expired(self, mark: Mark) -> bool:
        return mark.offset < self._floors.get(mark.replid, 0) or mark.time_ms < self._cutoff_ms

    def _is_retained(self, mark: Mark) -> bool:
        return not self._is_expired(mark) or self.catalog.covers(mark)

    def _relist(self) -> None:
        entries = parse(set(index.list_all(self.store)) - self._unreadable)
        self.segments = sorted(one for one in entries if isinstance(one, Segment))

    def problem(self, mark: Mark) -> str:
        """Return why the point in time `mark` cannot be restored, or "" if it can.

        The message names the snapshot or stream segment that is missing from the store.
        """
        bases = self.catalog.bases(mark.replid, mark.offset)
        if not bases:
            return f"{self.store}/snapshot-{mark.replid}-* or its branch record is missing"
        if (end := self.catalog.reach(mark.replid, bases[0].offset)) >= mark.offset:
            return ""
        *_, replid = (one for one, last in self.catalog.lineage(mark.replid).items() if last > end)
        return f"{self.store}/stream-{replid}-{end:016}-* is missing"

    def lost_segments(self, since_ms: int, until_ms: int) -> Iterator[str]:
        """Yield an error message for each piece of the stream that has vanished from the store.

        Only the time from `since_ms` to `until_ms` is checked.
        """
        for segment in self.segments:
            # The backup process takes a snapshot whenever it misses part of the stream. So if a
            # segment's start cannot be restored, something before it was stored and then lost.
            start = Mark(segment.time_ms, segment.replid, segment.start)
            times = [segment.time_ms, *(mark.time_ms for mark in segment.marks)]
            is_wanted = since_ms <= max(times) and min(times) <= until_ms
            if (
                is_wanted
                and start.offset >= self._floors.get(start.replid, 0)
                and self.catalog.bases(start.replid, start.offset)
                and (problem := self.problem(start))
            ):
                yield problem

    def lacks(self, other: Archive) -> bool:
        """Return whether `other` can restore a point in time that this archive cannot.

        `other` is the same store, listed at another moment. Points in time that the retention
        policy has expired are ignored.
        """
        marks = (one for one in other.outline if not self._is_expired(one))
        return any(other.catalog.covers(one) and not self.catalog.covers(one) for one in marks)

    def periods(self) -> list[Period]:
        spans: list[Period] = []
        for segment in self.segments:
            runs = segment.spans
            if segment.is_pack and len(set(map(self._state, segment.marks))) > 1:
                runs = [(mark, mark) for mark in self.marks_of(segment)]
            for first, last in runs:
                if self._is_retained(last):
                    spans.append(Period(first.second, last.second, *self._state(last)))
        periods: list[Period] = []
        for one in sorted(spans, key=lambda one: (one.first, one.last)):
            is_adjacent = periods and one.first - periods[-1].last <= MARK_SECONDS_MAX
            state = one.abandoned, one.problem
            if is_adjacent and state == (periods[-1].abandoned, periods[-1].problem):
                periods[-1].last = max(one.last, periods[-1].last)
            else:
                periods.append(one)
        return periods

    def ended(self) -> list[Mark]:
        """Return the last point of each replication ID that is a dead end, if it can be restored.

        For example, an old primary's ID is a dead end if a failover discarded its last writes. The
        backup's latest point is never included.
        """
        return list(filter(self.catalog.covers, self.catalog.ends()))

    def _state(self, mark: Mark) -> tuple[bool, str]:
        return self.catalog.is_abandoned(mark), self.problem(mark)

    def mark_at(self, second: int | None) -> Mark:
        """Return the last restore point at or before the Unix time `second`.

        If `second` is None, return the backup's latest point. Raises ArchiveError if the backup
        does not cover that time.
        """
        return self.marks_at(second)[0]

    def marks_at(self, second: int | None) -> list[Mark]:
        """Like `mark_at`, but return one point for each time that the clock showed `second`."""
        if second is None:
            return [self.latest]
        marks = list(self.outline)
        for segment in self.segments:
            if any(first.second <= second <= last.second for first, last in segment.spans):
                marks += self.marks_of(segment)
        before = max((one for one in marks if one.second <= second), default=None)
        after = min((one for one in marks if one.second >= second), default=None)
        problem = ""
        if before and after:
            if before.second < second:  # the mark for `second` may be in a lost segment
                lost = self.lost_segments(before.time_ms, after.time_ms)
                problem = next(lost, self.problem(after))
            if not problem and after.second - before.second <= MARK_SECONDS_MAX:
                return self._occurrences(second, marks) or [before]
        nearest = " and ".join(format_time(one.second) for one in (before, after) if one)
        if before and not after:
            nearest += f", where the backup ends. For that state, pass --at {nearest}"
            if second - before.second <= IDLE_SECONDS_MAX + MARK_SECONDS_MAX:
                nearest += (
                    ". If the follower is running and up to date (see backup_age_seconds in INFO), "
                    "nothing has been written since: it uploads idle time only every "
                    f"{IDLE_SECONDS_MAX // 60} minutes"
                )
        raise ArchiveError(
            f"{format_time(second)} is not covered. " + (problem or f"Nearest: {nearest}")
        )

    def _occurrences(self, second: int, marks: list[Mark]) -> list[Mark]:
        """Return the `marks` after which the clock left `second`, with the best choice first.

        That is the oldest one that can be restored, since an accident is undone by going back. But
        the last point of an ended history takes precedence, because no other time selects it.
        """
        ends, marks, found = self.catalog.ends(), sorted(marks, key=stream_order), []
        for tip in (*ends, self.latest):
            limits = self.catalog.lineage(tip.replid, tip.offset)
            own = [one for one in marks if one.offset <= limits.get(one.replid, -1)]
            for mark, following in zip_longest(own, own[1:]):
                after = following.second if following else -1
                is_skipped = mark.second < second < after <= mark.second + MARK_SECONDS_MAX
                if (is_skipped or mark.second == second != after) and mark not in found:
                    found.append(mark)
        return sorted(found, key=lambda one: (not self.catalog.covers(one), one not in ends))

    def base_of(self, mark: Mark) -> Snapshot:
        if problem := self.problem(mark):
            raise ArchiveError(problem)
        return self.catalog.bases(mark.replid, mark.offset)[0]

    def stream(self, base: Snapshot, mark: Mark) -> Iterator[bytes]:
        """Yield the replication stream from the snapshot `base` up to the point in time `mark`.

        Each byte is yielded once, even where segments from two backup processes overlap.
        """
        offset = base.offset
        failure = ArchiveError(f"{self.store} lacks part of the stream after {base.name}")
        while offset < mark.offset:
            if not (pieces := self._plan(offset, mark)):
                self.raise_if_expired(base)
                raise failure
            try:
                for data in in_parallel(self._download, pieces):
                    offset += len(data)
                    yield data
            except (MissingError, CorruptError) as error:  # another object may have these bytes
                failure = error
                self._relist()

    def raise_if_expired(self, base: Snapshot) -> None:
        """Raise ArchiveError if retention has deleted `base` since the store was listed."""
        names = list(self.store.names())
        if base.name not in names and base.offset < expired_offsets(names).get(base.replid, 0):
            raise ArchiveError(
                f"the snapshot of {format_time(base.time_ms // 1000)} has expired during the "
                "download. Raise the follower's --retention, and choose a time that --list shows"
            )

    def _plan(self, offset: int, mark: Mark) -> list[tuple[Segment, int, int]]:
        """Choose the segments that cover the replication stream from `offset` to `mark.offset`.

        Return (segment, start offset, end offset) for each piece, or [] if the stream has a gap.
        """
        limits = self.catalog.lineage(mark.replid, mark.offset)
        pieces = []
        for segment in sorted(self.segments, key=lambda one: (one.start, -one.end)):
            end = min(segment.end, limits.get(segment.replid, -1))
            if segment.start <= offset < end:
                pieces.append((segment, offset, end))
                offset = end
        return pieces if offset == mark.offset else []

    def _download(self, piece: tuple[Segment, int, int]) -> bytes:
        segment, start, end = piece
        try:
            data = read_segment(self.store, segment)[1]
            if len(data) != segment.end - segment.start:
                raise CorruptError(f"{self.store}/{segment.name} is corrupt: wrong length")
        except MissingError, CorruptError:
            self._unreadable.add(segment.name)
            raise
        return data[start - segment.start : end - segment.start]
