"""Times out all of a worker's blocked clients with a single timer.

A timer per client would be costly: cancelling one takes an event loop iteration, and most clients
are unblocked before they time out.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable
from typing import Final

STALE_MAX: Final = 1024
"""The heap is rebuilt when its cancelled entries outnumber the live ones by more than this."""


class Timeouts:
    """Tracks the timeouts of all blocked clients with a single event loop timer.

    When a timeout expires, `on_due` is called with its ID.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_due: Callable[[int], object]) -> None:
        self._loop = loop
        self._on_due = on_due
        self._live: set[int] = set()
        self._heap: list[tuple[float, int]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = 0.0

    def add(self, id: int, seconds: float) -> None:
        """Schedule a timeout in `seconds`. IDs must never be reused. O(log N)"""
        due = self._loop.time() + seconds
        self._live.add(id)
        heapq.heappush(self._heap, (due, id))
        if self._timer is None or due < self._timer_due:
            self._set_timer()

    def cancel(self, id: int) -> None:
        """Cancel a timeout, if it is pending. Amortized O(1)"""
        self._live.discard(id)
        if not self._live:
            self._heap.clear()
            self._set_timer()
        elif len(self._heap) > 2 * len(self._live) + STALE_MAX:
            self._heap = [entry for entry in self._heap if entry[1] in self._live]
            heapq.heapify(self._heap)

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self._heap and self._heap[0][1] not in self._live:
            heapq.heappop(self._heap)
        if self._heap:
            self._timer_due = self._heap[0][0]
            self._timer = self._loop.call_at(self._timer_due, self._fire)

    def _fire(self) -> None:
        now = max(self._loop.time(), self._timer_due)  # the loop rounds to milliseconds
        due = []
        while self._heap and self._heap[0][0] <= now:
            id = heapq.heappop(self._heap)[1]
            if id in self._live:
                self._live.remove(id)
                due.append(id)
        self._set_timer()
        for id in due:
            self._on_due(id)
