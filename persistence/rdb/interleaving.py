"""Merges the shards' RDB files into one while the shards are still writing them.

The merge copies a chunk of whole records from each file in turn, so little is left to do when the
last shard finishes. Each chunk starts with a SELECTDB, because the files may be in different
databases. Each file's checksum is verified as it is copied.
"""

from __future__ import annotations

import mmap
import os
import time
from collections.abc import Sequence
from struct import pack
from typing import BinaryIO, Final

from persistence.files.crc64 import checksum
from persistence.files.direct_writer import DirectWriter
from persistence.files.rdb_header import has_signature
from persistence.rdb.merging import (
    CHECKSUM_BYTES,
    END,
    SELECTDB,
    SIGNATURE_BYTES,
    MergeError,
    Output,
    is_valid_trailer,
    newest_signature,
)
from persistence.rdb.records import end_of_head, scan
from protocol.knobs import knob

TURN_BYTES: Final = knob("merge-turn-bytes", 4 << 20, lowest=256)
PIECE_BYTES: Final = 512 << 10
"""The size of each copy, small enough to stay in the CPU cache after it is checksummed."""
POLL_SECONDS: Final = 0.005
POLL_SHARE: Final = 0.05
"""The polling interval as a fraction of the elapsed time. Fewer, larger reads cost less CPU."""
POLL_SECONDS_MAX: Final = 0.1
RESCAN_REST: Final = 4
"""After a pass that copied nothing, sleep this many times the CPU time that it took.

This limits the cost of repeatedly scanning a large value that is still incomplete.
"""
SELECT_32_BITS: Final = SELECTDB + b"\x80"


def interleave(sources: Sequence[BinaryIO], output: BinaryIO, *, growing: bool) -> None:
    """Merge the RDB files `sources` into `output`, and fsync it. Raises MergeError, OSError.

    With `growing`, wait without a time limit for an incomplete source to be finished. Otherwise an
    incomplete source is an error.
    """
    inputs = [_Input(source) for source in sources]
    heads = []
    for one in inputs:
        while (head := one.read_head()) is None:
            _wait(one, growing, 0)
        heads.append(head)
    writer = DirectWriter(output.fileno())
    merged = Output(writer)
    merged.write(newest_signature(heads))
    merged.write(heads[0][SIGNATURE_BYTES:])  # every shard has all function libraries
    merged.mark_as_copy(os.urandom(16).hex().encode())  # copies differ even without checksums
    started = time.monotonic()
    while inputs:
        began = time.process_time()
        copied = max([one.copy_turn(merged) for one in inputs])
        inputs = [one for one in inputs if not one.is_done]
        if inputs and copied < TURN_BYTES:
            rest = 0 if copied else (time.process_time() - began) * RESCAN_REST
            poll = min((time.monotonic() - started) * POLL_SHARE, POLL_SECONDS_MAX)
            writer.catch_up()
            _wait(inputs[0], growing, max(rest, poll))
    merged.finish()


def _wait(incomplete: _Input, growing: bool, seconds: float) -> None:
    if not growing:
        raise MergeError(f"{incomplete.name} is truncated")
    time.sleep(max(POLL_SECONDS, seconds))


class _Input:
    def __init__(self, file: BinaryIO) -> None:
        self.name = file.name
        self.is_done = False
        self._descriptor = file.fileno()
        self._offset = 0
        self._checksum = 0
        self._database = 0

    def _map(self) -> mmap.mmap | None:
        """Memory-map this growing RDB file, or return None if it has no new data to merge."""
        if os.fstat(self._descriptor).st_size <= self._offset:
            return None
        # Mapping avoids a read buffer, so each byte is copied only once.
        return mmap.mmap(self._descriptor, 0, access=mmap.ACCESS_READ)

    def read_head(self) -> bytes | None:
        """Read and return the RDB header: signature, aux fields and function libraries.

        Return None if the header has not been fully written yet.
        """
        if (data := self._map()) is None:
            return None
        with data:
            if len(data) >= SIGNATURE_BYTES and not has_signature(data):
                raise MergeError(f"{self.name} is not an RDB file")
            try:
                head = data[: end_of_head(data)]
            except IndexError:
                return None
        self._offset, self._checksum = len(head), checksum(head)
        return head

    def copy_turn(self, output: Output) -> int:
        """Copy about TURN_BYTES of whole records to `output`, and return the bytes copied.

        Return 0 if no further record is complete.
        """
        if (data := self._map()) is None:
            return 0
        start = self._offset
        with data, memoryview(data) as view:
            try:
                end, database = scan(data, start, TURN_BYTES, self._database)
            except ValueError:
                raise MergeError(f"{self.name} is corrupt") from None
            if end > start:
                output.write(SELECT_32_BITS + pack(">I", self._database & 0xFFFFFFFF))
            for at in range(start, end, PIECE_BYTES):
                with view[at : min(at + PIECE_BYTES, end)] as piece:
                    self._checksum = output.copy(piece, self._checksum)
            self._offset, self._database = end, database
            self._check_end(data[end : end + len(END) + CHECKSUM_BYTES + 1])
        return end - start

    def _check_end(self, rest: bytes) -> None:
        if rest.startswith(END) and len(rest) >= len(END) + CHECKSUM_BYTES:
            if not is_valid_trailer(rest, self._checksum):
                raise MergeError(f"{self.name} is corrupt")
            self.is_done = True
