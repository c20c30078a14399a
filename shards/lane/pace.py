"""Divides a shard's time between its clients and background work, such as a snapshot.

Background work runs in short slices, and commands are served between them:

- Beside a light load, the slices run back to back, so they take all the time that clients leave.
- On a busy shard, a pause follows each slice. Its workers need the CPU time too.
- A slice grows with the wait for it, so the work gets its share however busy the shard is.

    pace = Pace()
    while pace.run(step):
        await pace.rest()
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

SHARE: Final = 0.185
"""The share of a busy shard's time that a task is guaranteed, unless it asks for another."""
SLICE_SECONDS: Final = 0.00025
"""The shortest slice of work that cannot stop when a command arrives."""
IDLE_SLICE_SECONDS: Final = 0.001
"""The longest slice of work that can, unless its share calls for more."""
SLICE_SECONDS_MAX: Final = 0.008
PAUSE_SECONDS: Final = 0.001
STALE_SECONDS: Final = 0.15
"""After a longer gap on a shard that is not busy, the work was not waiting for a turn."""
WINDOW_SECONDS: Final = 0.02
BUSY_SHARE: Final = 0.3
"""A shard is busy if it spends this share of a window on anything but background work."""


class Demand:
    """Measures how much of the shard's time its clients want. The shard sets the two probes."""

    def __init__(self) -> None:
        self.has_input: Callable[[], object] = lambda: False
        self.cpu_seconds: Callable[[], float] = lambda: 0.0
        self.background_seconds = 0.0  # the part of `cpu_seconds` that was spent in slices
        self._measured_at = self._served_seconds = 0.0
        self._is_busy = False

    def is_busy(self) -> bool:
        now = time.perf_counter()
        if (elapsed := now - self._measured_at) >= WINDOW_SECONDS:
            served = self.cpu_seconds() - self.background_seconds
            self._is_busy = served - self._served_seconds >= elapsed * BUSY_SHARE
            self._measured_at, self._served_seconds = now, served
        return self._is_busy


DEMAND: Final = Demand()


class Pace:
    """Times the slices of one background task."""

    def __init__(self, share: float = SHARE, demand: Demand = DEMAND) -> None:
        self._ratio = share / (1 - share)
        self._demand = demand
        self._ended = self._cpu_before = 0.0
        self.cpu_seconds = 0.0  # spent in this task's slices

    def begin(self, seconds_min: float = SLICE_SECONDS) -> float:
        """Start a slice, and return how many seconds it should last."""
        self._cpu_before = time.thread_time()
        waited = time.perf_counter() - self._ended
        if waited >= STALE_SECONDS and not self._demand.is_busy():
            return seconds_min
        return max(min(waited * self._ratio, SLICE_SECONDS_MAX), seconds_min)

    def end(self) -> None:
        spent = time.thread_time() - self._cpu_before
        self.cpu_seconds += spent
        self._demand.background_seconds += spent
        self._ended = time.perf_counter()

    def run(self, step: Callable[[], object]) -> bool:
        """Call `step` for one slice, at least once. Return False once it does.

        Beyond the guaranteed share, the slice ends as soon as a command arrives.
        """
        clock, has_input = time.perf_counter, self._demand.has_input
        idle = 0 if self._demand.is_busy() else IDLE_SLICE_SECONDS
        owed, began = self.begin(0), clock()
        try:
            while step():
                elapsed = clock() - began
                if elapsed >= owed and (elapsed >= idle or has_input()):
                    return True
            return False
        finally:
            self.end()

    def skip(self) -> None:
        """Note that the task has waited for something other than clients, which earns no time."""
        self._ended = time.perf_counter()

    @property
    def pause_seconds(self) -> float:
        """How long to wait for the next slice."""
        return PAUSE_SECONDS if self._demand.is_busy() else 0

    async def rest(self) -> None:
        await asyncio.sleep(self.pause_seconds)

    async def finish(self, step: Callable[[], object]) -> None:
        """Call `step` in slices until it returns False."""
        self.skip()
        while self.run(step):
            await self.rest()
