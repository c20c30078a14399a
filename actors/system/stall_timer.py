"""Times out a polling loop that makes no progress, not counting time when it was suspended."""

from __future__ import annotations

import time
from typing import Final

GAP_SECONDS_MAX: Final = 1.0
"""The most time counted between two polls. A longer gap means that the poller was not running."""


class StallTimer:
    def __init__(self, limit_seconds: float) -> None:
        self._limit_seconds = limit_seconds
        self._progress: object = object()
        self._stalled_seconds = 0.0
        self._polled_at = time.monotonic()

    def has_expired(self, progress: object) -> bool:
        """Record a poll, and return whether `progress` has been unchanged beyond the time limit.

        `progress` is any value that changes when the awaited work advances.
        """
        before, self._polled_at = self._polled_at, time.monotonic()
        if progress != self._progress:
            self._progress, self._stalled_seconds = progress, 0.0
        else:
            self._stalled_seconds += min(self._polled_at - before, GAP_SECONDS_MAX)
        return self._stalled_seconds > self._limit_seconds
