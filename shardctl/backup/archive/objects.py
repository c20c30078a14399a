"""Names, writes and reads the immutable objects of a continuous backup.

See docs/internals/formats.md for their format.
The names alone are enough to work out what can be restored (catalog.py). Times come from the
server's clock, in Unix milliseconds.
"""

from __future__ import annotations

import json
import os
import re
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator
from compression import zstd
from datetime import datetime
from itertools import accumulate, pairwise
from pathlib import Path
from typing import IO, Final, NamedTuple

import xxhash

from shardctl.backup.archive.stores import CHUNK_BYTES, CorruptError, Store, scratch_file

ID: Final = "([0-9a-f]{40})"
ENDING: Final = r"-[0-9a-f]{16}\.zst"
SNAPSHOT: Final = re.compile(rf"snapshot-{ID}-(\d+)-(\d+){ENDING}")
PACKS: Final = "packs/"
"""The folder of compacted segments."""
SEGMENT: Final = re.compile(
    rf"(?:stream|pack|{PACKS}pack)-{ID}-(\d+)-(\d+)-(\d+)((?:-\d+_\d+)*){ENDING}"
)
BRANCH: Final = re.compile(rf"branch-{ID}-{ID}-(\d+)")
ENDED: Final = re.compile(rf"ended-{ID}-(\d+)")
GROUP: Final = "group-"
EXPIRED: Final = "expired-"
FORGET: Final = "forget-"
MARK_SECONDS_MAX: Final = 2
"""If two consecutive marks are further apart than this, the time between them is not restorable."""
BUFFERED_BYTES_MAX: Final = 1 << 20
"""Downloads up to this size are buffered in memory, and larger ones in a temporary file."""


class Mark(NamedTuple):
    """A point in time, with the replication ID and offset that the server had reached by then."""

    time_ms: int
    replid: str
    offset: int

    @property
    def second(self) -> int:
        """This point in time (`time_ms`) in Unix seconds, rounded up."""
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
    marks: tuple[Mark, ...]  # for a pack, only the first and last by time and by offset
    name: str

    @property
    def is_pack(self) -> bool:
        """Whether this is a pack: an object that covers a range of time without gaps.

        A pack is made by merging smaller segments, or to cover a time when the server was idle.
        """
        return not self.name.startswith("stream-")

    @property
    def spans(self) -> list[tuple[Mark, Mark]]:
        """The ranges of time that this object covers without a gap, each as (first, last).

        A merged object (a pack) has one range. Any other has (mark, mark) for each of its marks.
        """
        if self.is_pack and self.marks:
            return [(self.marks[0], self.marks[-1])]
        return [(mark, mark) for mark in self.marks]


class Branch(NamedTuple):
    offset: int
    replid: str
    parent: str

    @property
    def name(self) -> str:
        return f"branch-{self.replid}-{self.parent}-{self.offset}"


class Ended(NamedTuple):
    """A record that the replication ID `replid` was replaced by a newer one at `offset`.

    It is written only if the clock has stepped back. Otherwise timestamps show which ID is newer.
    """

    offset: int
    replid: str

    @property
    def name(self) -> str:
        return f"ended-{self.replid}-{self.offset}"


Entry = Snapshot | Segment | Branch | Ended


def parse(names: Iterable[str]) -> Iterator[Entry]:
    """Yield the Segment, Snapshot, Branch or Ended that each backup object's name encodes.

    Names that match none of these formats are skipped.
    """
    for name in names:
        if found := SEGMENT.fullmatch(name):
            replid, pairs = found[1], (text.split("_") for text in found[5].split("-")[1:])
            marks = tuple(Mark(int(time_ms), replid, int(offset)) for time_ms, offset in pairs)
            yield Segment(int(found[2]), int(found[3]), int(found[4]), replid, marks, name)
        elif found := SNAPSHOT.fullmatch(name):
            yield Snapshot(int(found[2]), int(found[3]), found[1], name)
        elif found := BRANCH.fullmatch(name):
            yield Branch(int(found[3]), found[1], found[2])
        elif found := ENDED.fullmatch(name):
            yield Ended(int(found[2]), found[1])


def marker_time(prefix: str, names: Iterable[str]) -> int:
    """Return the latest time among object names of the form `prefix` + Unix ms, or 0 if none."""
    endings = (name.removeprefix(prefix) for name in names if name.startswith(prefix))
    return max((int(one) for one in endings if one.isdecimal()), default=0)


def expired_offsets(names: Iterable[str]) -> dict[str, int]:
    """Return {replication ID: offset below which its backup data has expired}.

    The retention policy records these offsets in the names of marker objects. `names` is a listing
    of the object store.
    """
    matches = (re.fullmatch(rf"{EXPIRED}{ID}-(\d+)", x) for x in names if x.startswith(EXPIRED))
    return dict(sorted((found[1], int(found[2])) for found in matches if found))


def snapshot_stem(replid: str, offset: int, time_ms: int) -> str:
    return f"snapshot-{replid}-{offset:016}-{time_ms}"


def segment_stem(replid: str, start: int, end: int, time_ms: int, marks: Iterable[Mark]) -> str:
    listed = "".join(f"-{mark.time_ms}_{mark.offset}" for mark in marks)
    return f"stream-{replid}-{start:016}-{end:016}-{time_ms}{listed}"


def stream_order(mark: Mark) -> tuple[int, int]:
    """Return a sort key for a mark (a timestamped stream position): its offset, then its time.

    Use it for marks of one replication ID. Time alone would not do, because the clock can step
    back.
    """
    return mark.offset, mark.time_ms


def pack_head(
    replid: str, start: int, end: int, time_ms: int, marks: Collection[Mark]
) -> tuple[str, bytes]:
    """Return (name without checksum, first line) for a pack: an object of stream data.

    The pack holds the offsets from `start` to `end`. `marks` are its restore points. The first line
    lists them all. The name lists only the first and last, both by time and by offset: up to four.
    """
    ordered = sorted(marks)
    ends = {*ordered[:1], *ordered[-1:]}
    if ordered:
        ends |= {min(ordered, key=stream_order), max(ordered, key=stream_order)}
    steps = list(pairwise([Mark(0, replid, 0), *ordered]))
    head = {
        # This makes the checksum, and so the name, unique even for the same data. If names could
        # repeat, two backup processes could each delete the other's copy of that data.
        "id": os.urandom(8).hex(),
        "times": [after.time_ms - before.time_ms for before, after in steps],
        "offsets": [after.offset - before.offset for before, after in steps],
    }
    stem = segment_stem(replid, start, end, time_ms, sorted(ends)).replace("stream", "pack", 1)
    return stem, json.dumps(head, separators=(",", ":")).encode() + b"\n"


def format_time(second: int) -> str:
    """Format a Unix time in a form that --at accepts."""
    return datetime.fromtimestamp(second).astimezone().isoformat()


def compress_object(stem: str, chunks: Iterable[bytes], path: Path) -> str:
    """Compress `chunks` into the file `path`, and return the object name for it. Raises OSError.

    The name is `stem` followed by a checksum.
    """
    with path.open("wb") as file:
        return compress(stem, chunks, file.write)


def compress(stem: str, chunks: Iterable[bytes], write: Callable[[bytes], object]) -> str:
    """Compress `chunks`, pass the output to `write`, and return the object name for it.

    The name is `stem` followed by a checksum of the compressed data.
    """
    compressor, checksum = zstd.ZstdCompressor(level=1), xxhash.xxh3_64()
    for data in map(compressor.compress, chunks):
        checksum.update(data)
        write(data)
    checksum.update(data := compressor.flush())
    write(data)
    return f"{stem}-{checksum.hexdigest()}.zst"


def upload(store: Store, stem: str, chunks: Iterable[bytes], scratch: Path) -> str:
    """Compress `chunks`, store them as an object, and return its name: `stem` plus a checksum.

    `scratch` is a directory for temporary files. Raises StoreError, OSError.
    """
    with scratch_file(scratch) as path:
        store.put(name := compress_object(stem, chunks, path), path)
    return name


def put_text(store: Store, name: str, text: str, scratch: Path) -> None:
    """Store `text`, uncompressed, as the object `name`.

    `scratch` is a directory for temporary files. Raises StoreError, OSError.
    """
    with scratch_file(scratch) as path:
        path.write_bytes(os.fsencode(text))
        store.put(name, path)


def verify(store: Store, name: str, copy: IO[bytes] | None = None) -> None:
    """Download an object, and raise CorruptError unless it matches the checksum in its name.

    If `copy` is given, the compressed data is written to that file. Also raises StoreError.
    """
    for _ in range(2):  # retry once, in case the data was corrupted in transit
        checksum = xxhash.xxh3_64()
        if copy is not None:
            copy.seek(0)
            copy.truncate()
        for chunk in store.read(name):
            checksum.update(chunk)
            if copy is not None:
                copy.write(chunk)
        if name.endswith(f"-{checksum.hexdigest()}.zst"):
            return
    raise CorruptError(f"{store}/{name} is corrupt: checksum mismatch")


def unpack(store: Store, name: str) -> Iterator[bytes]:
    """Verify an object, then yield its decompressed contents. Raises ArchiveError, OSError."""
    with tempfile.SpooledTemporaryFile(BUFFERED_BYTES_MAX) as copy:
        verify(store, name, copy)
        copy.seek(0)
        with zstd.open(copy) as plain:
            while chunk := plain.read(CHUNK_BYTES):
                yield chunk


def read_segment(store: Store, segment: Segment) -> tuple[list[Mark], bytes]:
    """Download a piece of the replication stream, and return (restore points, stream bytes).

    This gives all its restore points, whereas `segment.marks` may have only the first and last.
    Raises ArchiveError, OSError.
    """
    data = b"".join(unpack(store, segment.name))
    if not segment.is_pack:
        return list(segment.marks), data
    line, _, data = data.partition(b"\n")
    head = json.loads(line)
    pairs = zip(accumulate(head["times"]), accumulate(head["offsets"]), strict=True)
    return [Mark(time_ms, segment.replid, offset) for time_ms, offset in pairs], data
