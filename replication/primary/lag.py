"""Measures replica lag as the age of the oldest write that a replica has not acknowledged.

The time since the last REPLCONF ACK is not enough, because a replica keeps sending ACKs even when
it falls behind. For example, it may have stopped applying writes, or a stalled shard may be holding
them back on the primary.
"""

from __future__ import annotations

import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import Final

MARKS_MAX: Final = 1024


class WriteLag:
    """Records when each replication offset was reached, to compute a replica's lag in seconds."""

    def __init__(
        self,
        after_drain: Callable[[Callable[[], None]], None],
        write_offset: Callable[[], int],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._after_drain = after_drain  # calls back once all writes so far are in the stream
        self._write_offset = write_offset  # returns the offset after the last write
        self._clock = clock
        # (offset, time): the writes up to that offset had been made by then.
        self._marks: deque[tuple[int, float]] = deque(maxlen=MARKS_MAX)
        self._draining_since: float | None = None

    def sample(self, horizon_seconds: float) -> None:
        """Record the current replication offset with the time. Call several times a second.

        `horizon_seconds` is the largest acceptable lag (min-replicas-max-lag). The stored samples
        reach back at least twice that far.
        """
        now = self._clock()
        is_due = not self._marks or now - self._marks[-1][1] >= 2 * horizon_seconds / MARKS_MAX
        if is_due and self._draining_since is None:
            self._draining_since = now
            self._after_drain(self._drained)

    def reset(self) -> None:
        """Forget when each offset was reached, for example after a replication ID change."""
        self._marks.clear()

    def seconds(self, acked_offset: int) -> float:
        """Return the age of the oldest write after `acked_offset`, or 0 if none. O(log samples)"""
        missing = bisect_right(self._marks, acked_offset, key=itemgetter(0))
        since = self._marks[missing][1] if missing < len(self._marks) else self._draining_since
        return 0.0 if since is None else self._clock() - since

    def _drained(self) -> None:
        since, self._draining_since, offset = self._draining_since, None, self._write_offset()
        if since is not None and not (self._marks and offset <= self._marks[-1][0]):
            self._marks.append((offset, since))
