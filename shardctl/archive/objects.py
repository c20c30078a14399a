"""The immutable objects of an archive. Their names hold all metadata, so a listing is the index.

    snapshot-REPLID-OFFSET-TIME-CHECKSUM.zst            an RDB file
    stream-REPLID-START-END-TIME[-MARK]...-CHECKSUM.zst bytes of the replication stream
    branch-REPLID-PARENT-OFFSET                         two histories agree up to OFFSET
    expired-TIME                                        retention has given up earlier marks
    group-HASH                                          a name of the dataset

Times are the server's, in Unix milliseconds. A MARK is TIME_OFFSET.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterable, Iterator
from datetime import datetime
from pathlib import Path
from typing import IO, Final, NamedTuple

import xxhash
import zstandard

from shardctl.archive.stores import CHUNK_BYTES, ArchiveError, Store

ID: Final = "([0-9a-f]{40})"
ENDING: Final = r"-[0-9a-f]{16}\.zst"
SNAPSHOT: Final = re.compile(rf"snapshot-{ID}-(\d+)-(\d+){ENDING}")
SEGMENT: Final = re.compile(rf"stream-{ID}-(\d+)-(\d+)-(\d+)((?:-\d+_\d+)*){ENDING}")
BRANCH: Final = re.compile(rf"branch-{ID}-{ID}-(\d+)")
GROUP: Final = "group-"
EXPIRED: Final = "expired-"
BUFFERED_BYTES_MAX: Final = 1 << 20
"""A larger download goes to a temporary file."""


class Mark(NamedTuple):
    """At this time, the server had executed its history up to this offset."""

    time_ms: int
    replid: str
    offset: int

    @property
    def second(self) -> int:
        """The first whole second that is not before the mark."""
        return -(-self.time_ms // 1000)


class Snapshot(NamedTuple):
    offset: int
    time_ms: int
    replid: str
    name: str


class Segment(NamedTuple):
    start: int
    end: int
    time_ms: int
    replid: str
    marks: tuple[Mark, ...]
    name: str


class Branch(NamedTuple):
    offset: int
    replid: str
    parent: str

    @property
    def name(self) -> str:
        return f"branch-{self.replid}-{self.parent}-{self.offset}"


Entry = Snapshot | Segment | Branch


def parse(names: Iterable[str]) -> Iterator[Entry]:
    """Skips the names of other objects."""
    for name in names:
        if found := SEGMENT.fullmatch(name):
            replid, pairs = found[1], (text.split("_") for text in found[5].split("-")[1:])
            marks = tuple(Mark(int(time_ms), replid, int(offset)) for time_ms, offset in pairs)
            yield Segment(int(found[2]), int(found[3]), int(found[4]), replid, marks, name)
        elif found := SNAPSHOT.fullmatch(name):
            yield Snapshot(int(found[2]), int(found[3]), found[1], name)
        elif found := BRANCH.fullmatch(name):
            yield Branch(int(found[3]), found[1], found[2])


def expiry_times(names: Iterable[str]) -> list[int]:
    return [int(found[1]) for name in names if (found := re.fullmatch(rf"{EXPIRED}(\d+)", name))]


def snapshot_stem(replid: str, offset: int, time_ms: int) -> str:
    return f"snapshot-{replid}-{offset:016}-{time_ms}"


def segment_stem(replid: str, start: int, end: int, time_ms: int, marks: Iterable[Mark]) -> str:
    listed = "".join(f"-{mark.time_ms}_{mark.offset}" for mark in marks)
    return f"stream-{replid}-{start:016}-{end:016}-{time_ms}{listed}"


def format_time(second: int) -> str:
    """In a form that --at accepts."""
    return datetime.fromtimestamp(second).astimezone().isoformat()


def pack(stem: str, chunks: Iterable[bytes], path: Path) -> str:
    """Write an object's contents to a file, and return its name. Raises OSError."""
    compressor, checksum = zstandard.ZstdCompressor(level=1).compressobj(), xxhash.xxh3_64()
    with path.open("wb") as file:
        for data in map(compressor.compress, chunks):
            checksum.update(data)
            file.write(data)
        checksum.update(data := compressor.flush())
        file.write(data)
    return f"{stem}-{checksum.hexdigest()}.zst"


def verify(store: Store, name: str, copy: IO[bytes] | None = None) -> None:
    """Read an object, and raise ArchiveError unless it is intact."""
    checksum = xxhash.xxh3_64()
    for chunk in store.read(name):
        checksum.update(chunk)
        if copy is not None:
            copy.write(chunk)
    if not name.endswith(f"-{checksum.hexdigest()}.zst"):
        raise ArchiveError(f"{store}/{name} is corrupt: checksum mismatch")


def unpack(store: Store, name: str) -> Iterator[bytes]:
    """An object's contents, once it has been verified. Raises ArchiveError, OSError."""
    with tempfile.SpooledTemporaryFile(BUFFERED_BYTES_MAX) as copy:
        verify(store, name, copy)
        copy.seek(0)
        yield from zstandard.ZstdDecompressor().read_to_iter(copy, write_size=CHUNK_BYTES)
