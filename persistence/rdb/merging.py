"""Merges the RDB files of several shards into one that redis-server can load.

The result has one header, the records of each file in turn, and a new checksum. This is valid
because an RDB file may select the same database more than once. Each input's checksum is verified
as it is copied.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from persistence.files.crc64 import checksum, checksums
from persistence.files.direct_writer import DirectWriter
from persistence.files.durable import sync_directory
from persistence.files.rdb_header import AUX, HEAD_BYTES, has_signature
from persistence.files.save_stamp import COPY_FIELD, SAVE_FIELD
from persistence.rdb.records import end_of_head
from protocol.knobs import knob

SIGNATURE_BYTES: Final = 9
END: Final = b"\xff"
CHECKSUM_BYTES: Final = 8
SELECTDB: Final = b"\xfe"
LIBRARY: Final = 0xF5
HEAD_BYTES_MAX: Final = 64 << 20
"""The size limit for aux fields and libraries. No shard writes a larger header."""
PIECE_BYTES: Final = knob("merge-piece-bytes", 1 << 20, lowest=512)


class MergeError(Exception):
    """A file is not an RDB file, or is truncated or corrupt."""


def merge(sources: Iterable[BinaryIO], target: Path) -> int:
    """Merge open RDB files into `target`, and return its size. Raises MergeError, OSError.

    The target is replaced atomically.
    """
    sources = list(sources)
    with replacing(target) as output:
        output.write(
            newest_signature(os.pread(one.fileno(), SIGNATURE_BYTES, 0) for one in sources)
        )
        if len(sources) > 1 and SAVE_FIELD in os.pread(sources[0].fileno(), HEAD_BYTES, 0):
            output.mark_as_copy(b"")
        for number, source in enumerate(sources):
            _copy(source, output, with_head=number == 0)
    return target.stat().st_size


def newest_signature(heads: Iterable[bytes]) -> bytes:
    """Return the signature with the highest RDB version among the file headers `heads`.

    The versions can differ, because only shards with hash field TTLs write the newer one.
    """
    return max((head[:SIGNATURE_BYTES] for head in heads), default=b"")


def is_valid_trailer(data: bytes, before: int) -> bool:
    """Return whether `data` is an RDB end marker followed by the correct checksum.

    `before` is the checksum of everything before `data`. A stored checksum of 0 is always accepted.
    """
    return data[:1] == END and int.from_bytes(data[1:], "little") in (0, checksum(END, before))


@contextmanager
def replacing(target: Path) -> Iterator[Output]:
    """Yield an Output for a temporary RDB file, which replaces `target` if the block succeeds.

    Raises OSError.
    """
    temporary = target.with_name(f"temp-{os.getpid()}.rdb")
    try:
        with temporary.open("wb") as file:
            yield (output := Output(file))
            output.finish()
        os.rename(temporary, target)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    sync_directory(target.absolute().parent)


def verify(path: Path) -> None:
    """Verify an RDB file's checksum. O(bytes). Raises MergeError, OSError."""
    with path.open("rb") as file, open(os.devnull, "wb") as nowhere:
        _copy(file, Output(nowhere), with_head=True)


def is_rdb(path: Path) -> bool:
    """Whether a file starts with an RDB signature. Raises OSError."""
    with path.open("rb") as file:
        return has_signature(file.read(SIGNATURE_BYTES))


def has_keys(path: Path) -> bool:
    """Return whether an RDB file may have keys: False if it ends right after its header.

    Raises OSError.
    """
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
    try:
        return head[end_of_head(head)] != END[0]
    except IndexError:
        return True


class Output:
    """An RDB file that is being written, and its checksum."""

    def __init__(self, file: BinaryIO | DirectWriter) -> None:
        self._file = file
        self._checksum = 0

    def write(self, data: bytes) -> None:
        self._checksum = checksum(data, self._checksum)
        self._file.write(data)

    def copy(self, data: bytes | memoryview, source_checksum: int) -> int:
        """Append `data`, which was read from a source file, to the output.

        `source_checksum` is that file's checksum so far. Return it updated to include `data`.
        """
        self._checksum, source_checksum = checksums(data, self._checksum, source_checksum)
        self._file.write(data)
        return source_checksum

    def mark_as_copy(self, value: bytes) -> None:
        """Write the aux field that marks this RDB file as merged from several shards' files.

        `value` is the field's value, and must be under 64 bytes.
        """
        self.write(bytes([AUX, len(COPY_FIELD)]) + COPY_FIELD + bytes([len(value)]) + value)

    def finish(self) -> None:
        """Write the end marker and the checksum, and fsync."""
        self.write(END)
        self._file.write(self._checksum.to_bytes(CHECKSUM_BYTES, "little"))
        self._file.flush()
        os.fsync(self._file.fileno())


def _copy(file: BinaryIO, output: Output, *, with_head: bool) -> None:
    path = file.name
    size = os.fstat(file.fileno()).st_size
    head = file.read(min(size, HEAD_BYTES_MAX))
    if size < SIGNATURE_BYTES + len(END) + CHECKSUM_BYTES or not has_signature(head):
        raise MergeError(f"{path} is not an RDB file")
    try:
        start = end_of_head(head)
    except IndexError:
        raise MergeError(f"{path} is corrupt") from None
    end = size - CHECKSUM_BYTES - len(END)
    skipped = min(SIGNATURE_BYTES if with_head else start, end)
    sum_of_file = checksum(head[:skipped])
    file.seek(skipped)
    while left := end - file.tell():
        if not (piece := file.read(min(PIECE_BYTES, left))):
            raise MergeError(f"{path} is truncated")
        sum_of_file = output.copy(piece, sum_of_file)
    if not is_valid_trailer(file.read(), sum_of_file):
        raise MergeError(f"{path} is corrupt")
