"""Checks that a continuous backup's uploaded objects are still stored and intact."""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterator
from pathlib import Path

from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.objects import PACKS, Entry, Mark, Segment, parse, stream_order, verify
from shardctl.backup.archive.stores import CorruptError, MissingError, Store, in_parallel

_log = logging.getLogger("shardctl.backup")


class AuditedStore:
    """Wraps a store, and remembers which objects were verified as intact or found corrupt.

    Every method raises StoreError.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._intact: dict[str, str] = {}  # the stamp of each verified object, by name
        self._corrupt: dict[str, str] = {}

    def __str__(self) -> str:
        return str(self._store)

    def names(self, prefix: str = "") -> Iterator[str]:
        return self._store.names(prefix)

    def stamps(self, prefix: str = "") -> Iterator[tuple[str, str]]:
        return self._store.stamps(prefix)

    def read(self, name: str) -> Generator[bytes]:
        return self._store.read(name)

    def put(self, name: str, file: Path) -> str:
        stamp = self._intact[name] = self._store.put(name, file)
        return stamp

    def delete(self, name: str) -> None:
        self._store.delete(name)

    def listing(self) -> dict[str, str]:
        """Return {name: stamp} for all stored objects. A stamp is a size plus an mtime or ETag."""
        known = list(self._intact)
        # List the packs last, so that a segment that is merged meanwhile is found in its pack.
        found = dict([*self.stamps(), *self.stamps(PACKS)])
        for name in known:
            if name not in found:
                del self._intact[name]
        return found

    def usable(self, listing: dict[str, str], replid: str) -> list[Entry]:
        """Return the backup objects in `listing`, except those known to be corrupt.

        First verify the checksums of the objects needed to restore the latest data of replication
        ID `replid`. An object is verified again only if it has changed.
        """
        while True:
            entries = list(
                parse(x for x, stamp in listing.items() if self._corrupt.get(x) != stamp)
            )
            needed = [(name, listing[name]) for name in _needed(entries, replid)]
            unread = [one for one in needed if self._intact.get(one[0]) != one[1]]
            if all(list(in_parallel(self._check, unread))):
                return entries

    def _check(self, item: tuple[str, str]) -> bool:
        name, stamp = item
        try:
            verify(self._store, name)
            self._intact[name] = stamp
        except MissingError:
            pass  # it was compacted; if it was lost instead, the next listing shows that
        except CorruptError as error:
            _log.warning("%s", error)
            self._corrupt[name] = stamp
            return False
        return True


def last_restorable(catalog: Catalog, entries: list[Entry], replid: str) -> Mark | None:
    """Return the latest point in time that the backup can restore, or None.

    The candidates are the points recorded in the objects `entries`. Those of replication ID
    `replid` and its ancestors are preferred, even over later ones.
    """
    lineage = catalog.lineage(replid)
    marks = [mark for one in entries if isinstance(one, Segment) for mark in one.marks]
    own = sorted((one for one in marks if one.replid in lineage), key=stream_order, reverse=True)
    others = sorted((one for one in marks if one.replid not in lineage), reverse=True)
    return next(filter(catalog.covers, own + others), None)


def _needed(entries: list[Entry], replid: str) -> list[str]:
    catalog = Catalog(entries)
    if not (bases := catalog.bases(replid)):
        return []
    limits, start = catalog.lineage(replid), bases[0].offset
    segments = (one for one in entries if isinstance(one, Segment))
    return [
        bases[0].name,
        *(x.name for x in segments if start < x.end and x.start < limits.get(x.replid, -1)),
    ]
