"""Deletes the objects that no time within the retention period needs."""

from __future__ import annotations

import logging
import tempfile
from pathlib import Path

from shardctl.archive.catalog import Catalog
from shardctl.archive.objects import EXPIRED, Segment, Snapshot, expiry_times, parse, verify
from shardctl.archive.stores import ArchiveError, Store, StoreError

_log = logging.getLogger("shardctl.backup")


def prune(store: Store, cutoff_ms: int) -> None:
    """Keep every mark from `cutoff_ms` on restorable, and the latest one. Raises StoreError."""
    cutoff_ms = max([cutoff_ms, *expiry_times(store.names(EXPIRED))])
    catalog = Catalog()
    first: dict[str, int] = {}  # the lowest offset to keep restorable, by history
    for entry in parse(store.names()):
        catalog.add(entry)
        for mark in entry.marks if isinstance(entry, Segment) else ():
            if mark.time_ms >= cutoff_ms:
                first[mark.replid] = min(mark.offset, first.get(mark.replid, mark.offset))
    if catalog.latest is None or all(one.time_ms >= cutoff_ms for one in catalog.snapshots):
        return
    first.setdefault(catalog.latest.replid, catalog.latest.offset)
    floors: dict[str, int] = {}
    for replid, offset in first.items():
        base = next((one for one in catalog.bases(replid, offset) if _is_intact(store, one)), None)
        if base is None:
            return  # an older history may be all that can be restored
        for history, limit in catalog.lineage(replid).items():
            if limit >= base.offset:
                floors[history] = min(base.offset, floors.get(history, base.offset))
    _record_cutoff(store, min(cutoff_ms, catalog.latest.time_ms))
    for snapshot in sorted(catalog.snapshots):
        floor = floors.get(snapshot.replid, snapshot.offset + 1)
        if snapshot.time_ms < cutoff_ms and snapshot.offset < floor:
            store.delete(snapshot.name)
    for entry in parse(store.names()):
        if (
            isinstance(entry, Segment)
            and entry.time_ms < cutoff_ms
            and entry.end < floors.get(entry.replid, entry.end + 1)
        ):
            store.delete(entry.name)


def _record_cutoff(store: Store, cutoff_ms: int) -> None:
    """This lets a reader tell an expired object from a lost one."""
    with tempfile.NamedTemporaryFile() as empty:
        store.put(f"{EXPIRED}{cutoff_ms}", Path(empty.name))
    for time_ms in sorted(expiry_times(store.names(EXPIRED)))[:-1]:
        store.delete(f"{EXPIRED}{time_ms}")


def _is_intact(store: Store, snapshot: Snapshot) -> bool:
    try:
        verify(store, snapshot.name)
    except StoreError:
        raise
    except ArchiveError as error:
        _log.warning("%s. Keeping older objects", error)
        return False
    return True
