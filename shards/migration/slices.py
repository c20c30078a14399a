"""Sizes the time slices in which a shard does the work of a slot move."""

from __future__ import annotations

import time
from typing import Final

SLICE_SECONDS_MAX: Final = 0.008
STALE_SECONDS: Final = 0.15
"""After a longer gap, the work had stopped or is rate-limited, and was not waiting for a turn."""


class Slices:
    """Gives a task `share` times as long as it has just waited, and at least `seconds_min`.

    On a saturated shard or machine, each turn is long in coming. Fixed slices would starve the
    task there, and spare the clients little of what they wait anyway.
    """

    def __init__(self, seconds_min: float, share: float) -> None:
        self._seconds_min = seconds_min
        self._share = share
        self._ended = 0.0

    def begin(self) -> float:
        """Return the `time.perf_counter()` at which this slice should end."""
        now = time.perf_counter()
        waited = now - self._ended
        seconds = min(waited * self._share, SLICE_SECONDS_MAX) if waited < STALE_SECONDS else 0
        return now + max(seconds, self._seconds_min)

    def end(self) -> None:
        self._ended = time.perf_counter()
