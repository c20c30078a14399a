"""Times out a polling loop when the work that it waits for stops making progress.

If the polling process itself is suspended, that gap counts as at most GAP_SECONDS_MAX.
"""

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
