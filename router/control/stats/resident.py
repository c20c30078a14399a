"""Measures the total resident memory of several processes, counting shared pages once.

Summing RSS would count a shared page once for each process. Summing PSS would be exact, but PSS is
slow to read, because the kernel must walk the page tables.

So this module reads the difference between RSS and PSS only occasionally, and subtracts it from the
current RSS. The difference changes slowly, because the shared pages hold code and interpreter
state, never keys.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any, Final

from actors.system.process_stats import shared_excess_bytes
from protocol.knobs import knob

REFRESH_SECONDS: Final = 10.0
MEASURED_BYTES_MAX: Final = knob("measured-rss-bytes", 256 << 20, lowest=0)
"""A process with a larger RSS is counted in full, without measuring its PSS.

The page table walk would stall such a process, and the correction would be relatively small.
"""


class ResidentMemory:
    """Sums the resident memory of processes, counting shared pages only once.

    Measuring a process's shared pages is slow, so the result is cached for REFRESH_SECONDS.
    """

    def __init__(self) -> None:
        self._excess: dict[int, int] = {}  # by pid
        self._expires_at = 0.0

    def total(self, processes: Iterable[Any]) -> int:
        """Return the total resident bytes of some processes, given the stats dict of each.

        An entry of None counts as 0.
        """
        now = time.monotonic()
        if now >= self._expires_at:
            self._excess.clear()
            self._expires_at = now + REFRESH_SECONDS
        return sum(self._of(one.get("pid", 0), one.get("rss", 0)) for one in processes if one)

    def _of(self, pid: int, rss: int) -> int:
        if pid not in self._excess:
            self._excess[pid] = shared_excess_bytes(pid) if rss <= MEASURED_BYTES_MAX else 0
        return max(0, rss - self._excess[pid])
