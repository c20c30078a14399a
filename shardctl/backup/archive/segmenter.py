"""Cuts a replication stream into segments, the pieces that are uploaded to a backup.

The stream has no timestamps, but a restore must be able to stop at a given time. So the server's
replication offset is sampled once per second. Each sample, a time and an offset, is called a mark.
It is stored in a segment once the stream has been received up to that offset.

A segment normally ends after MARKS_PER_SEGMENT marks. While no writes arrive, segments stay open
longer, since there is no new data to upload.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from typing import Final

from shardctl.backup.archive.objects import MARK_SECONDS_MAX, Mark, pack_head, segment_stem

SEGMENT_BYTES_MAX: Final = 8 << 20
MARKS_PER_SEGMENT: Final = 2
IDLE_SECONDS_MAX: Final = 600
IDLE_DIVISOR: Final = 10
"""While no writes arrive, a segment spans the time since the last write divided by this."""
HEARTBEATS: Final = re.compile(
    rb"(?:\*1\r\n\$4\r\nping\r\n"
    rb"|\*2\r\n\$6\r\nselect\r\n\$\d+\r\n\d+\r\n"
    rb"|\*3\r\n\$7\r\npublish\r\n\$18\r\n__sentinel__:hello\r\n\$\d+\r\n[^\r\n]*\r\n)+",
    re.IGNORECASE,
)
"""Matches stream data that is not a write. GETACK is omitted, so that WAIT triggers an upload."""


class Segmenter:
    """Splits a replication stream, from the position `start`, into segments for upload.

    `write(stem, chunks)` is called for each finished segment, with the start of its object name and
    its contents.
    """

    def __init__(self, start: Mark, write: Callable[[str, list[bytes]], object]) -> None:
        self._time_ms, self.replid, self.start = start
        self.offset = self._first = start.offset
        self._write = write
        self._chunks: list[bytes] = []
        self._marks: list[Mark] = []
        # The offset after the last write, and the offset of the last mark.
        self._written = self._marked = start.offset
        self._has_marked = False
        self._idle_marks = 0

    @property
    def idle_until_ms(self) -> int | None:
        """The Unix time in ms up to which the current segment is known to have no writes.

        None unless the segment is being kept open because the server is idle.
        """
        return self._marks[-1].time_ms if len(self._marks) >= MARKS_PER_SEGMENT else None

    def feed(self, data: bytes) -> None:
        if not HEARTBEATS.fullmatch(data):
            self.flush()
            self._idle_marks = 0
            self._written = self.offset + len(data)
        self._chunks.append(data)
        self.offset += len(data)
        if self.offset - self.start >= SEGMENT_BYTES_MAX:
            self.seal()

    def flush(self) -> None:
        """End and write the current segment if it was kept open because the server was idle."""
        if len(self._marks) >= MARKS_PER_SEGMENT:
            self.seal()

    def take_marks(self, pending: deque[Mark], lineage: dict[str, int]) -> None:
        """Move offset samples from `pending` to the current segment once the stream reaches them.

        Samples that do not belong to this stream are dropped. `lineage` maps each replication ID
        that the stream has had to its last valid offset.
        """
        while pending:
            mark = pending[0]
            is_ours = self._first <= mark.offset <= lineage.get(mark.replid, -1)
            if is_ours and mark.offset > self.offset:
                return
            pending.popleft()
            if is_ours:
                self._add(mark)

    def _add(self, mark: Mark) -> None:
        if self._marks and not 0 <= mark.second - self._marks[-1].second <= MARK_SECONDS_MAX:
            self.seal()  # a segment must not span a time gap or a backward clock step
        self._marks.append(mark)
        self._time_ms, self._marked, self._has_marked = mark.time_ms, mark.offset, True
        self._idle_marks += mark.offset >= self._written
        if len(self._marks) >= self._marks_max:
            self.seal()

    @property
    def _marks_max(self) -> int:
        return max(MARKS_PER_SEGMENT, min(self._idle_marks // IDLE_DIVISOR, IDLE_SECONDS_MAX))

    def finish(self, time_ms: int | None) -> None:
        """Write the last segment, after the stream has ended.

        `time_ms` is when the last bytes arrived, by the server's clock. Writes after the last mark
        become restorable as of that time. Pass None if the server is known to have writes that did
        not arrive.
        """
        if time_ms is not None and (self._written > self._marked or not self._has_marked):
            self._add(Mark(max(time_ms, self._time_ms), self.replid, self.offset))
        self.seal()

    def seal(self) -> None:
        if self._chunks or self._marks:
            place = self.replid, self.start, self.offset, self._time_ms, self._marks
            if len(self._marks) > MARKS_PER_SEGMENT:
                stem, head = pack_head(*place)
                self._write(stem, [head, *self._chunks])
            else:
                self._write(segment_stem(*place), self._chunks)
            self.start, self._chunks, self._marks = self.offset, [], []
