"""Measures the total resident memory of several processes, counting shared pages once.

RSS is cheap to read but includes all shared pages. PSS divides them up, but the kernel walks the
page tables to compute it. The difference is code and interpreter state, never keys, so it changes
slowly: it is measured now and then, and subtracted from the current RSS.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any, Final

from actors.system.process_stats import shared_excess_bytes
from protocol.knobs import knob

REFRESH_SECONDS: Final = 10.0
MEASURED_BYTES_MAX: Final = knob("measured-rss-bytes", 256 << 20, lowest=0)
"""A larger process counts with its whole RSS: the walk would stall it, for a small correction."""


class ResidentMemory:
    """Sums the resident memory of processes, caching each one's correction for shared pages."""

    def __init__(self) -> None:
        self._excess: dict[int, int] = {}  # by pid
        self._expires_at = 0.0

    def total(self, processes: Iterable[Any]) -> int:
        """Return the memory of processes, given their stats. One without stats counts as 0."""
        now = time.monotonic()
        if now >= self._expires_at:
            self._excess.clear()
            self._expires_at = now + REFRESH_SECONDS
        return sum(self._of(one.get("pid", 0), one.get("rss", 0)) for one in processes if one)

    def _of(self, pid: int, rss: int) -> int:
        if pid not in self._excess:
            self._excess[pid] = shared_excess_bytes(pid) if rss <= MEASURED_BYTES_MAX else 0
        return max(0, rss - self._excess[pid])
