"""Cuts one history's stream into segments, and attaches each mark once its bytes have arrived."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from shardctl.archive.objects import Mark, segment_stem

SEGMENT_BYTES_MAX: Final = 8 << 20
MARKS_PER_SEGMENT: Final = 2


class Segmenter:
    """`write` takes a segment's name stem and its contents."""

    def __init__(self, start: Mark, write: Callable[[str, list[bytes]], object]) -> None:
        self._time_ms, self.replid, self._start = start
        self.offset = self._first = start.offset
        self._write = write
        self._chunks: list[bytes] = []
        self._marks: list[Mark] = []

    def feed(self, data: bytes) -> None:
        self._chunks.append(data)
        self.offset += len(data)
        if self.offset - self._start >= SEGMENT_BYTES_MAX:
            self.seal()

    def take_marks(self, pending: deque[Mark], lineage: dict[str, int]) -> None:
        """Marks of an ancestor count up to the branch. Those of other histories are dropped."""
        while pending:
            mark = pending[0]
            is_ours = self._first <= mark.offset <= lineage.get(mark.replid, -1)
            if is_ours and mark.offset > self.offset:
                return
            pending.popleft()
            if is_ours:
                self._marks.append(mark)
                self._time_ms = max(self._time_ms, mark.time_ms)
            if len(self._marks) == MARKS_PER_SEGMENT:
                self.seal()

    def seal(self) -> None:
        if self._chunks or self._marks:
            stem = segment_stem(self.replid, self._start, self.offset, self._time_ms, self._marks)
            self._write(stem, self._chunks)
            self._start, self._chunks, self._marks = self.offset, [], []
