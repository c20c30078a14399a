"""Deletes the old snapshots and replication stream of a continuous backup.

It keeps what is needed to restore:

- Any time in the retention period. Only time that the backup has recorded counts: a period of
  7 days keeps the newest 7 days' worth of stream. So an outage or a clock jump expires nothing.
- The last state under each former replication ID, such as the state before a crash, until the
  operator runs `shardctl backup --forget-before`. This does not apply if a later ID has inherited
  all of its writes, as after a clean failover.
"""

from __future__ import annotations

import contextlib
import logging
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path

from sortedcontainers import SortedList

from shardctl.backup.archive import index
from shardctl.backup.archive.catalog import Catalog, merge_range
from shardctl.backup.archive.objects import (
    EXPIRED,
    FORGET,
    Entry,
    Mark,
    Segment,
    Snapshot,
    expired_offsets,
    marker_time,
    parse,
    put_text,
    stream_order,
    verify,
)
from shardctl.backup.archive.stores import CorruptError, Store, StoreError, in_parallel

_log = logging.getLogger("shardctl.backup")


Verdicts = dict[tuple[str, str], bool]
"""Whether a snapshot is intact, by its name and stamp."""


def prune(
    store: Store,
    now: Mark,
    retention_seconds: float,
    scratch: Path,
    verdicts: Verdicts | None = None,
) -> None:
    """Delete the backup objects that are no longer needed. Raises StoreError, OSError.

    Any point in time in the last `retention_seconds` stays restorable. `now` gives the server's
    current time and replication ID. `scratch` is a directory for temporary files.

    Pass the same `verdicts` to each call, so that a retry does not download a snapshot again.
    """
    verdicts = {} if verdicts is None else verdicts
    # List twice, because one listing may miss a segment that is being merged.
    names = {*index.list_all(store), *index.list_all(store)}
    entries, forget_ms = set(parse(names)), marker_time(FORGET, names)
    while True:
        plan = _Plan(entries, now, retention_seconds, forget_ms)
        corrupt = {one for one in plan.replacements() if not _is_intact(store, one, verdicts)}
        if not corrupt:
            break
        entries -= corrupt
    if plan.ended:
        _log.info(
            "Keeping the last state of %d ended histories beyond the retention. "
            "To release them, run shardctl backup --forget-before",
            plan.ended,
        )
    if not plan.unneeded:
        return
    old = expired_offsets(names)
    floors = {one: max(floor, old.get(one, 0)) for one, floor in plan.floors.items()}
    markers = {f"{EXPIRED}{one}-{floor}": one for one, floor in floors.items() if floor}

    def put_markers() -> None:  # lets a reader distinguish expired objects from lost ones
        for name in markers.keys() - names:
            put_text(store, name, "", scratch)
            names.add(name)

    with contextlib.suppress(StoreError):  # a full store may accept them only after the deletions
        put_markers()
    for kind in (Snapshot, Segment):
        doomed = sorted(one.name for one in plan.unneeded if isinstance(one, kind))
        list(in_parallel(store.delete, doomed))
    put_markers()
    for name in index.write(store, scratch):
        store.delete(name)
    left = {one.replid for one in entries - plan.unneeded if isinstance(one, Snapshot | Segment)}
    for name in names.union(markers):
        if name.startswith(EXPIRED) and markers.get(name) not in left:
            store.delete(name)
    for key in [key for key, is_intact in verdicts.items() if is_intact]:
        del verdicts[key]  # the next deletion gets a fresh check


class _Plan:
    """Decides which backup objects to delete, without I/O.

    As a safeguard, nothing is deleted unless the backup can restore the latest point in time that
    it has recorded for the server's current replication stream. If it has recorded none, as when
    the store is full, the stream that it recorded last counts as the current one.
    """

    def __init__(self, entries: set[Entry], now: Mark, seconds: float, forget_ms: int) -> None:
        catalog = self._catalog = Catalog(entries)
        self.unneeded: set[Entry] = set()
        # By replication ID, the offset below which states may no longer be restorable.
        self.floors: dict[str, int] = {}
        self.ended = 0  # how many replication IDs are kept only for their last state
        self._bases: set[Snapshot] = set()
        self._needed: dict[str, list[tuple[int, int]]] = defaultdict(list)
        tip = catalog.tip(now.replid)
        if tip is None and (tip := catalog.latest):
            branch = catalog.branches.get(now.replid)
            self._keep_from(now._replace(offset=branch.offset if branch else 0))
            now = now._replace(replid=tip.replid)
        if tip is None or not catalog.covers(tip):
            return
        segments = [one for one in entries if isinstance(one, Segment)]
        recent = _window(catalog, segments, now, seconds)
        window = sorted([tip, *(x for one in recent for x in one.marks)], key=stream_order)
        first = _first_of_each(window, lambda mark: catalog.bases(mark.replid, mark.offset))
        marks = [mark for one in segments for mark in one.marks]
        snapshots = [Mark(one.time_ms, one.replid, one.offset) for one in catalog.snapshots]
        restorable = _last_of_each(marks, catalog.covers)
        continued = _continued(catalog, restorable)

        def is_kept(end: Mark) -> bool:
            return end.time_ms >= forget_ms and end.offset > continued.get(end.replid, -1)

        for mark in (*first, *filter(is_kept, restorable)):
            self._bases.add(catalog.bases(mark.replid, mark.offset)[0])
            self.floors[mark.replid] = min(mark.offset, self.floors.get(mark.replid, sys.maxsize))
            self._keep_from(mark)
        # Keep each replication ID's last state even if it cannot be restored: the missing object
        # may still be uploaded, or the listing may have missed it.
        for end in filter(is_kept, _last_of_each(marks + snapshots, lambda _: True)):
            self._keep_from(end)
        self.ended = len(self.floors) - len(first)
        floors = defaultdict(int, self.floors)
        for one in segments:
            if one.replid not in self.floors:
                floors[one.replid] = max(floors[one.replid], one.end + 1)
            if one not in recent and not self._is_needed(one.replid, one.start, one.end):
                self.unneeded.add(one)
        self.floors = floors
        for snapshot in catalog.snapshots:
            if not self._is_needed(snapshot.replid, snapshot.offset, snapshot.offset):
                self.unneeded.add(snapshot)

    def _keep_from(self, mark: Mark) -> None:
        """Keep the last snapshot at or before the position `mark`, and the stream after it.

        If there is no such snapshot, keep the stream from its start.
        """
        bases = self._catalog.bases(mark.replid, mark.offset)
        for history, limit in self._catalog.lineage(mark.replid).items():
            self._needed[history].append((bases[0].offset if bases else 0, limit))

    def _is_needed(self, replid: str, start: int, end: int) -> bool:
        return any(low <= end and start <= high for low, high in self._needed[replid])

    def replacements(self) -> set[Snapshot]:
        """Return the kept snapshots that supersede a snapshot that this plan deletes.

        The caller must verify that they are intact before it deletes anything.
        """
        doomed = [one for one in self.unneeded if isinstance(one, Snapshot)]
        return {x for x in self._bases if any(self._catalog.includes(x, one) for one in doomed)}


def _window(catalog: Catalog, segments: list[Segment], now: Mark, seconds: float) -> set[Segment]:
    """Return the newest `segments` that together cover at least `seconds` of the stream.

    Gaps in the backup do not count towards that time. The result also has every segment whose
    timestamp is within `seconds` of `now`.
    """
    depths = {replid: depth for depth, replid in enumerate(catalog.lineage(now.replid))}
    tips = {replid: catalog.tip(replid) for replid in {one.replid for one in segments}}

    def age(one: Segment) -> tuple[int, int, str, int, int]:
        tip_ms = tip.time_ms if (tip := tips[one.replid]) else 0
        return depths.get(one.replid, len(depths)), -tip_ms, one.replid, -one.end, -one.time_ms

    covered, total, recent = SortedList(), 0, set()
    for one in sorted(segments, key=age):
        if total <= seconds:  # overshoot, to keep the newest state before the retention period
            recent.add(one)
            total += sum(merge_range(covered, a.second - 1, b.second) for a, b in one.spans)
        elif abs(now.time_ms - one.time_ms) <= seconds * 1000:
            recent.add(one)
    return recent


def _first_of_each(marks: Iterable[Mark], is_wanted: Callable[[Mark], object]) -> list[Mark]:
    """Return, for each replication ID, the first of `marks` that `is_wanted` accepts."""
    first: dict[str, Mark] = {}
    for mark in marks:
        if mark.replid not in first and is_wanted(mark):
            first[mark.replid] = mark
    return list(first.values())


def _last_of_each(marks: list[Mark], is_wanted: Callable[[Mark], bool]) -> list[Mark]:
    return _first_of_each(sorted(marks, key=stream_order, reverse=True), is_wanted)


def _continued(catalog: Catalog, marks: list[Mark]) -> dict[str, int]:
    """Return, for each earlier replication ID, the last offset that the positions `marks` inherit.

    For example, if a failover changed the ID from A to B at offset 100, a mark at offset 150 of B
    gives {A: 100}.
    """
    limits: dict[str, int] = {}
    for mark in marks:
        for replid, limit in catalog.lineage(mark.replid, mark.offset).items():
            if replid != mark.replid:
                limits[replid] = max(limit, limits.get(replid, limit))
    return limits


def _is_intact(store: Store, snapshot: Snapshot, verdicts: Verdicts) -> bool:
    key = snapshot.name, dict(store.stamps(snapshot.name)).get(snapshot.name, "")
    if key not in verdicts:
        try:
            verify(store, snapshot.name)
            verdicts[key] = True
        except CorruptError as error:
            _log.warning("%s. Keeping older objects", error)
            verdicts[key] = False
    return verdicts[key]
