"""Converts a continuous backup into an AOF, so that a server can load it.

A snapshot becomes the AOF's base file, and the replication stream after it becomes the incr file.
An AOF is used because no keys expire while it is replayed. Each command thus finds its keys, even
if their TTLs have run out since the backup.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from persistence.files.rdb_header import read_fields
from protocol.client.requests import encode
from protocol.errors import ProtocolError
from protocol.resp import Scanner
from shardctl.backup.archive.objects import Mark, Snapshot, format_time, unpack
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import CHUNK_BYTES, ArchiveError, MissingError, StoreError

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
    flush_offset: int = 0  # the replication offset just after that flush
    id: str = ""  # the same whenever this point is rebuilt from this backup


def rebuild(archive: Archive, mark: Mark, base: Path, incr: Path, *, before_flush: bool) -> Point:
    """Write the dataset at the backup position `mark` to the AOF files `base` and `incr`.

    With `before_flush`, stop just before the last FLUSHALL or FLUSHDB up to that position. Return
    the point in time reached. Raises ArchiveError, OSError.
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
    offset = flush.offset if before_flush and flush else mark.offset
    *_, owner = (
        mark.replid,
        *(x for x, end in catalog.lineage(mark.replid).items() if offset <= end),
    )
    if not before_flush or flush is None:
        return Point(f"as of {format_time(mark.second)}", warnings, id=f"at {owner} {offset}")
    os.truncate(incr, flush.size)
    when = format_time(archive.first_mark_from(flush.offset, mark).time_ms // 1000)
    description = f"just before the {flush} at about {when}"
    return Point(description, warnings, flush.database, offset, f"flush {owner} {offset}")


def _write_base(archive: Archive, snapshot: Snapshot, base: Path, warnings: list[str]) -> Snapshot:
    """Write `snapshot` to the file `base`, or an older snapshot if it is corrupt.

    Return the snapshot that was written. Using an older one adds a message to `warnings`. Raises
    ArchiveError if no older snapshot can replace a corrupt one.
    """
    try:
        with base.open("wb") as file:
            file.writelines(unpack(archive.store, snapshot.name))
    except StoreError as error:
        if isinstance(error, MissingError):
            archive.raise_if_expired(snapshot)
        raise
    except ArchiveError as error:
        catalog = archive.catalog
        older = [one for one in catalog.bases(snapshot.replid, snapshot.offset) if one < snapshot]
        # An older snapshot only helps if the backup has all the writes between the two.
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
    """Yield the writes in a replication stream, in pieces of one or more whole commands.

    Each item is (data, is_complete, flush). `is_complete` is False if `data` ends inside a MULTI
    block. `flush` is the FLUSHALL or FLUSHDB that takes effect with `data`, if any.

    The stream begins at the replication offset `offset`, with the database `first_database()`
    selected. Raises ProtocolError.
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
                database = first_database()  # only on demand: it may need a download
            flushed.add(database if name == b"FLUSHDB" else None)
        if flushed and not in_multi:
            flush, flushed = Flush(flushed.pop() if len(flushed) == 1 else None, 0, offset), set()
        yield data, not in_multi, flush


def selected_in(snapshot: Path) -> int:
    """Return the database number in an RDB file's `repl-stream-db` field, or 0 if it has none.

    The replication stream that follows the snapshot starts with this database selected.
    """
    return max(int((read_fields(snapshot) or {}).get(b"repl-stream-db", b"0")), 0)
