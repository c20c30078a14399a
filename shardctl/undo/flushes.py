"""Finds the FLUSHALL and FLUSHDB commands in a continuous backup."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from protocol.errors import ProtocolError
from shardctl.backup.archive.objects import Mark, Snapshot, unpack
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.rebuild import selected_in, split_writes
from shardctl.backup.archive.stores import ArchiveError


class Listed(NamedTuple):
    second: int
    id: str
    database: int | None  # None for FLUSHALL, or if a transaction flushed several databases
    abandoned: bool


def list_flushes(archive: Archive) -> list[Listed]:
    """List the FLUSHALL and FLUSHDB commands in a continuous backup, oldest first.

    This reads the whole replication stream. Raises ArchiveError, OSError.
    """
    catalog, found = archive.catalog, {}
    for replid in {one.replid for one in archive.outline}:
        limits = catalog.lineage(replid)
        marks = [one for one in archive.outline if one.offset <= limits.get(one.replid, -1)]
        inherited = max((one.offset for one in marks if one.replid != replid), default=0)
        bases, scanned = catalog.bases(replid), -1
        start = next((one.offset for one in bases if one.offset <= inherited), 0)
        for base in reversed(bases):
            if base.offset < max(start, scanned):
                continue
            scanned = catalog.reach(replid, base.offset)
            for offset, database in _scan(archive, base, Mark(0, replid, scanned)):
                *_, owner = (one for one, limit in limits.items() if offset <= limit)
                if later := [one for one in marks if offset <= one.offset <= scanned]:
                    until = min(later, key=lambda one: one.offset)
                    time_ms = archive.first_mark_from(offset, until).time_ms
                    is_abandoned = catalog.is_abandoned(Mark(time_ms, owner, offset))
                    listed = Listed(
                        time_ms // 1000, f"{owner[:8]}-{offset}", database, is_abandoned
                    )
                    found[listed.id] = listed.second, offset, listed
    return [listed for *_, listed in sorted(found.values())]


def mark_after(archive: Archive, id: str) -> Mark:
    """Return the stream position just after the flush with this ID from `list_flushes`.

    Raises ArchiveError.
    """
    catalog, found = archive.catalog, re.fullmatch(r"([0-9a-f]{8})-([0-9]{1,19})", id)
    for mark in archive.outline if found else ():
        assert found is not None
        for replid, limit in catalog.lineage(mark.replid, mark.offset).items():
            if replid.startswith(found[1]) and int(found[2]) <= limit:
                time_ms = archive.first_mark_from(int(found[2]), mark).time_ms
                return Mark(time_ms, replid, int(found[2]))
    raise ArchiveError(f"the backup has no flush {id!r}. See undo --list")


def _scan(archive: Archive, base: Snapshot, end: Mark) -> Iterator[tuple[int, int | None]]:
    """Yield (offset, database) for each flush between the snapshot `base` and the position `end`.

    `offset` is the replication offset just after the flush, or after its transaction. `database` is
    None for FLUSHALL, and for a transaction that flushes several databases.
    """
    stream = archive.stream(base, end)
    try:
        for _, _, flush in split_writes(stream, base.offset, lambda: _selected_at(archive, base)):
            if flush is not None:
                yield flush.offset, flush.database
    except ProtocolError as error:
        raise ArchiveError(f"the stream after {base.name} is corrupt: {error}") from None


def _selected_at(archive: Archive, snapshot: Snapshot) -> int:
    with tempfile.NamedTemporaryFile() as head:
        head.write(next(unpack(archive.store, snapshot.name)))
        head.flush()
        return selected_in(Path(head.name))
