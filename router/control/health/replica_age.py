"""Converts a replica's acknowledged offset into the age of its data. No I/O."""

from __future__ import annotations

from collections import deque
from typing import Final

SAMPLES_MAX: Final = 3600


class OffsetHistory:
    """Remembers when the replication stream reached each sampled offset."""

    def __init__(self) -> None:
        self._replid = ""
        self._samples: deque[tuple[int, float]] = deque(maxlen=SAMPLES_MAX)

    def add(self, replid: str, offset: int, now: float) -> None:
        """Record the stream's current offset. O(1)"""
        if replid != self._replid:
            self._replid = replid
            self._samples.clear()
        if not self._samples or self._samples[-1][0] != offset:
            self._samples.append((offset, now))

    def age_seconds(self, acknowledged: int, now: float) -> int:
        """Return a lower bound for the age of the first write after `acknowledged`. O(age)"""
        since = now
        for offset, at in reversed(self._samples):
            if offset <= acknowledged:
                break
            since = at
        return int(now - since)
