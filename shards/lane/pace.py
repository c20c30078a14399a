"""Divides a shard's time between its clients and background work, such as a snapshot.

Background work runs in short slices, and commands are served between them:

- Beside a light load, the slices run back to back, so they take all the time that clients leave.
- On a busy shard, a pause follows each slice. Its workers need the CPU time too.
- A slice grows with the wait for it, so the work gets its share however busy the shard is.
- All tasks share one budget. If their shares add up to more, each shrinks in proportion.

    pace = Pace()
    while pace.run(step):
        await pace.rest()
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Final

BUDGET: Final = 0.5
"""The share of a busy shard's time for all its tasks together."""
SHARE: Final = 0.185
"""What a task gets of that time while the budget suffices, unless it asks for another share."""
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
SERVER_BUSY_SHARE: Final = 0.4
"""On two cores, 5,000 requests a second take up to a third, and saturating clients nearly half."""
SERVER_WINDOW_SECONDS: Final = 0.03
SERVER_BUSY_SECONDS: Final = 0.25
"""How long a busy window of the whole server counts: its processes run in turns."""
ACTIVE_SHARE: Final = 0.05
PROBE_PERIOD_SECONDS: Final = 1.0
PROBE_SECONDS: Final = 0.08
"""Starved clients look like a light load. So if they use ACTIVE_SHARE of the CPUs, all shards yield
for this long in each period, to see how much they want."""


class Demand:
    """Measures how much time the clients want, and divides the budget. The shard sets the probes.

    With a shard or more for each CPU, shards that each look idle can starve the workers. Then they
    are also busy if clients use SERVER_BUSY_SHARE of the server's CPUs.
    """

    def __init__(self) -> None:
        self.has_input: Callable[[], object] = lambda: False
        self.cpu_seconds: Callable[[], float] = lambda: 0.0
        self.worker_seconds: Callable[[], float] = lambda: 0.0  # the CPU time of all workers
        self.shards, self.cpus = 0, 1.0
        self.background_seconds = 0.0  # the part of `cpu_seconds` that was spent in slices
        self._shard, self._server = _Usage(WINDOW_SECONDS), _Usage(SERVER_WINDOW_SECONDS)
        self._server_busy_until = self._blocked_until = 0.0
        self._backlogs: dict[Pace, float] = {}  # when each task with a backlog last had a slice

    def is_busy(self) -> bool:
        now = time.perf_counter()
        if self._shard.share(now, self._served_seconds) >= BUSY_SHARE or now < self._blocked_until:
            return True
        if self.shards < self.cpus:
            return False
        used = self._server.share(now, self._server_seconds) / self.cpus
        if used >= SERVER_BUSY_SHARE:
            self._server_busy_until = now + SERVER_BUSY_SECONDS
        is_probing = used >= ACTIVE_SHARE and now % PROBE_PERIOD_SECONDS < PROBE_SECONDS
        return is_probing or now < self._server_busy_until

    def note_fixed_slice(self) -> None:
        """Note the end of a slice that could not stop for a command.

        If commands wait for the slices of several tasks in a row, clients that await each reply
        slow down until they look like a light load. So the shard counts as busy then.
        """
        if len(self._backlogs) > 1 and self.has_input():
            self._blocked_until = time.perf_counter() + WINDOW_SECONDS

    def _served_seconds(self) -> float:
        return self.cpu_seconds() - self.background_seconds

    def _server_seconds(self) -> float:
        """Estimate the CPU time that clients have used, taking the other shards to be like ours."""
        return self.worker_seconds() + self.shards * self._served_seconds()

    def grant(self, task: Pace, *, has_backlog: bool) -> float:
        """Return the share of the shard's time that `task` gets now. O(tasks)"""
        now = time.perf_counter()
        others = {
            one: at
            for one, at in self._backlogs.items()
            if one is not task and now - at < STALE_SECONDS
        }
        wanted = task.share + sum(one.share for one in others)
        self._backlogs = others | {task: now} if has_backlog else others
        own_cpu = min(self.cpus / max(self.shards, 1), 1.0)
        return task.share * min(BUDGET / wanted, 1.0) * own_cpu


class _Usage:
    """The rate at which a CPU clock has advanced in the last complete window."""

    def __init__(self, window_seconds: float) -> None:
        self._window_seconds = window_seconds
        self._measured_at = self._seconds = self._share = 0.0

    def share(self, now: float, clock: Callable[[], float]) -> float:
        if (elapsed := now - self._measured_at) >= self._window_seconds:
            seconds = clock()
            self._share = (seconds - self._seconds) / elapsed
            self._measured_at, self._seconds = now, seconds
        return self._share


DEMAND: Final = Demand()


class Pace:
    """Times the slices of one background task."""

    def __init__(self, share: float = SHARE, demand: Demand = DEMAND) -> None:
        self.share = share
        self._demand = demand
        self._ratio = share / (1 - share)  # of a slice to the wait for it
        self._ended = self._cpu_before = 0.0
        self._balance = 0.0  # the seconds that it has earned; negative after an overlong slice
        self._has_backlog = self._is_fixed = False
        self.cpu_seconds = 0.0  # spent in this task's slices

    def begin(self, seconds_min: float = SLICE_SECONDS) -> float:
        """Start a slice, and return how many seconds it should last."""
        self._cpu_before, self._is_fixed = time.thread_time(), seconds_min > 0
        share = self._demand.grant(self, has_backlog=self._has_backlog)
        self._ratio, waited = share / (1 - share), time.perf_counter() - self._ended
        if waited >= STALE_SECONDS and not self._demand.is_busy():
            self._balance = 0.0
        else:
            self._balance = min(self._balance + waited * self._ratio, SLICE_SECONDS_MAX)
        return max(self._balance, seconds_min)

    def end(self) -> None:
        spent = time.thread_time() - self._cpu_before
        self.cpu_seconds += spent
        self._demand.background_seconds += spent
        self._ended, self._has_backlog = time.perf_counter(), True
        if self._is_fixed:
            self._demand.note_fixed_slice()
        overdraft = min(spent - self._balance, SLICE_SECONDS_MAX)
        self._balance = -overdraft if overdraft > 0 and self._demand.is_busy() else 0.0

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
        self._ended, self._balance, self._has_backlog = time.perf_counter(), 0.0, False

    @property
    def pause_seconds(self) -> float:
        """How long to wait for the next slice. That makes up for a slice that was overlong."""
        return max(PAUSE_SECONDS, -self._balance / self._ratio) if self._demand.is_busy() else 0

    async def rest(self) -> None:
        await asyncio.sleep(self.pause_seconds)

    async def finish(self, step: Callable[[], object]) -> None:
        """Call `step` in slices until it returns False."""
        self.skip()
        while self.run(step):
            await self.rest()
