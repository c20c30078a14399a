"""Converts a continuous backup into the base and incr files of an AOF.

A server expires no keys while it replays an AOF, so the commands find their keys even if the TTLs
have run out since the backup.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from persistence.files.rdb_header import read_fields
from protocol.errors import ProtocolError
from protocol.requests import encode
from protocol.resp import Scanner
from shardctl.archive.objects import Mark, Snapshot, format_time, unpack
from shardctl.archive.reader import Archive
from shardctl.archive.stores import CHUNK_BYTES, ArchiveError, StoreError

FLUSHES: Final = (b"FLUSHALL", b"FLUSHDB")
NOT_WRITES: Final = (b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH")
PARSED: Final = (b"SELECT", b"MULTI", b"EXEC", *FLUSHES, *NOT_WRITES)
BULK_BYTES_MAX: Final = 1 << 40


class Flush(NamedTuple):
    database: int | None  # None for FLUSHALL, or if a transaction flushed several databases
    size: int  # the incr file's size before the flush's transaction
    offset: int = 0  # the replication offset just after the flush's transaction

    def __str__(self) -> str:
        return "FLUSHALL" if self.database is None else f"FLUSHDB of database {self.database}"


class Point(NamedTuple):
    """Describes the point in time to which a dataset was rebuilt."""

    description: str
    warnings: list[str]
    database: int | None = None  # set if the point is just before a flush of only this database


def rebuild(archive: Archive, mark: Mark, base: Path, incr: Path, *, before_flush: bool) -> Point:
    """Write the AOF files `base` and `incr` for the dataset at the backup position `mark`.

    With `before_flush`, stop just before the last FLUSHALL or FLUSHDB that precedes `mark`. Return
    a description of the point in time reached. Raises ArchiveError, OSError.
    """
    catalog, earlier = archive.catalog, archive.outline
    warnings: list[str] = []
    snapshot = _write_base(archive, archive.base_of(mark), base, warnings)
    flush = _write_incr(archive, snapshot, mark, base, incr)
    while before_flush and flush is None:
        older = catalog.bases(snapshot.replid, snapshot.offset - 1)
        if older and catalog.reach(snapshot.replid, older[0].offset) >= snapshot.offset:
            mark = Mark(min(mark.time_ms, snapshot.time_ms), snapshot.replid, snapshot.offset)
            snapshot = older[0]
        else:
            until = min(mark.time_ms, snapshot.time_ms)
            if older and (lost := next(archive.lost_segments(older[0].time_ms, until), "")):
                raise ArchiveError(lost)
            earlier = [
                one
                for one in earlier
                if not catalog.includes(one, snapshot)
                and (catalog.includes(snapshot, one) or one.time_ms < until)
            ]
            if (last := catalog.last_of(earlier)) is None:
                raise ArchiveError("the backup contains no FLUSHALL or FLUSHDB")
            mark = last
            warnings.append(f"The gap after {format_time(mark.second)} may hide a later flush.")
            snapshot = archive.base_of(mark)
        snapshot = _write_base(archive, snapshot, base, warnings)
        flush = _write_incr(archive, snapshot, mark, base, incr)
    if catalog.is_abandoned(mark):
        warnings.append("This time is on an abandoned branch: a failover discarded some writes.")
    if not before_flush or flush is None:
        return Point(f"as of {format_time(mark.second)}", warnings)
    os.truncate(incr, flush.size)
    when = format_time(archive.first_mark_from(flush.offset, mark).time_ms // 1000)
    return Point(f"just before the {flush} at about {when}", warnings, flush.database)


def _write_base(archive: Archive, snapshot: Snapshot, base: Path, warnings: list[str]) -> Snapshot:
    """Write `snapshot` to the file `base`, and return the snapshot that was actually used.

    If `snapshot` is corrupt, fall back on an older one and append to `warnings`. The backup must
    then have all the writes made between the two snapshots. Raises ArchiveError if no older
    snapshot qualifies.
    """
    try:
        with base.open("wb") as file:
            file.writelines(unpack(archive.store, snapshot.name))
    except StoreError:
        raise
    except ArchiveError as error:
        catalog = archive.catalog
        older = [one for one in catalog.bases(snapshot.replid, snapshot.offset) if one < snapshot]
        if not older or catalog.reach(snapshot.replid, older[0].offset) < snapshot.offset:
            raise ArchiveError(f"{error}, and no older snapshot can replace it") from None
        warnings.append(f"{error}. Using the previous snapshot and the writes since.")
        return _write_base(archive, older[0], base, warnings)
    return snapshot


def _write_incr(
    archive: Archive, snapshot: Snapshot, mark: Mark, base: Path, incr: Path
) -> Flush | None:
    database = selected_in(base)
    try:
        return write_commands(archive.stream(snapshot, mark), snapshot.offset, database, incr)
    except ProtocolError as error:
        raise ArchiveError(f"the stream after {snapshot.name} is corrupt: {error}") from None


def write_commands(stream: Iterable[bytes], offset: int, database: int, path: Path) -> Flush | None:
    """Write a replication stream to an AOF file, without any unfinished transaction at its end.

    The stream begins at `offset`, with `database` selected. Return the stream's last FLUSHALL or
    FLUSHDB, or None if it has none.
    """
    last: Flush | None = None
    with path.open("wb") as file:
        size = committed = file.write(encode([b"SELECT", b"%d" % database]))
        for data, is_complete, flush in split_writes(stream, offset, lambda: database):
            size += file.write(data)
            if flush is not None:
                last = flush._replace(size=committed)
            if is_complete:
                committed = size
        file.truncate(committed)
    return last


def split_writes(
    stream: Iterable[bytes], offset: int, first_database: Callable[[], int]
) -> Iterator[tuple[bytes, bool, Flush | None]]:
    """Split a replication stream into pieces, and yield (data, is_complete, flush) for each.

    `data` has one or more whole commands. PING and similar commands are dropped. `is_complete` is
    False if `data` ends inside a MULTI block. `flush` describes the FLUSHALL or FLUSHDB that takes
    effect with `data`, or is None.

    `offset` is the replication offset at which the stream begins, and `first_database()` returns
    the database selected there. It is called only if a FLUSHDB comes before any SELECT. Raises
    ProtocolError.
    """
    scanner, in_multi = Scanner(bulk_bytes_max=BULK_BYTES_MAX), False
    database: int | None = None
    flushed: set[int | None] = set()  # by the current transaction
    chunks = (
        one[at : at + CHUNK_BYTES] for one in stream for at in range(0, len(one), CHUNK_BYTES)
    )
    for data, args in chain.from_iterable(scanner.split(chunk, PARSED) for chunk in chunks):
        name, flush = args[0].upper() if args else b"", None
        offset += len(data)
        if name in NOT_WRITES:
            continue
        if name == b"SELECT":
            database = int(args[1])
        elif name in (b"MULTI", b"EXEC"):
            in_multi = name == b"MULTI"
        elif name in FLUSHES:
            if name == b"FLUSHDB" and database is None:
                database = first_database()
            flushed.add(database if name == b"FLUSHDB" else None)
        if flushed and not in_multi:
            flush, flushed = Flush(flushed.pop() if len(flushed) == 1 else None, 0, offset), set()
        yield data, not in_multi, flush


def selected_in(snapshot: Path) -> int:
    """Return the database number in an RDB file's `repl-stream-db` field, or 0 if it has none.

    The replication stream that follows the snapshot starts with this database selected.
    """
    return max(int((read_fields(snapshot) or {}).get(b"repl-stream-db", b"0")), 0)
