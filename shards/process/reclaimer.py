"""Returns the memory of deleted keys to the operating system, in the background.

1. Once a second, measure the *slack*: resident memory that holds no data.
2. If the slack has grown enough, *sweep* the heap, which releases its free pages.
3. If too much slack remains, defragment the keys and sweep again.

Step 2 looks at the growth since the last sweep, because some slack can never be released, such as
the interpreter's memory and partly used pages.

While memory is short (actors/ipc/pressure), these steps follow each other without their usual
delays, and take the whole background budget. Each pass then has its own sweep, because a cache
evicts until pages return. A tight cache is short for good, so the hurry ends when it returns
little, and begins again when the keys shrink or the shortage deepens. While writes are refused,
a replica's stream waits for this work.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import Final

from actors.ipc.pressure import PRESSURE, Level
from shards.keyspace.defrag import DefragPass
from shards.keyspace.keyspace import Keyspace
from shards.lane.pace import BUDGET, SHARE, Pace
from shards.memory.heap import HeapSweep
from shards.migration.compaction import Compactor

CHECK_SECONDS: Final = 1.0
CHECKS_MIN: Final = 3
"""Consecutive checks that must find excess slack before a sweep; memory may be reused soon."""
SLACK_BYTES_MIN: Final = 2 << 20
SLACK_SHARE_MIN: Final = 1 / 16
"""Slack is excessive once its growth exceeds both SLACK_BYTES_MIN and this share of the data."""
RETRY_SECONDS: Final = 60.0
"""The interval between sweeps for slack that survived one: a snapshot may have pinned it."""
PASSES_MIN: Final = 4
"""Defragmentation passes that need not show progress: the first ones only merge small gaps."""
PASSES_MAX: Final = 16
WASTE_SHARE_MIN: Final = 1 / 32
PROGRESS_MIN: Final = 0.05
"""Defragmentation ends when a pass shrinks the gaps by less than this share.

It also ends when the gaps are at most WASTE_SHARE_MIN of the data.
"""
CPU_SHARE_MAX: Final = 0.05
"""The next defragmentation waits until the last one has averaged this share of a core."""
URGENT_SLACK_SHARE_MIN: Final = 1 / 128
URGENT_CPU_SHARE_MAX: Final = 0.25
"""These replace SLACK_SHARE_MIN and CPU_SHARE_MAX while memory is short."""


class Reclaimer:
    """Decides when to return free heap pages to the operating system, and when to defragment.

    Create it before the first key is loaded, because it measures the empty shard's memory overhead.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, keyspace: Keyspace, compactor: Compactor
    ) -> None:
        self.loop = loop
        self.compactor = compactor
        self._slack = compactor.slack
        self.keyspace = keyspace
        self.initial = self._slack()
        self.retry_at = time.monotonic() + RETRY_SECONDS
        self.baseline = self.initial  # the least slack since the last sweep
        self.checks = 0  # consecutive checks that found excess slack
        self.needs_defrag = False  # slack has grown since the last defragmentation
        self._is_pinned = False  # a snapshot hindered it, and the slack has not grown since
        self.defrag_began = self.defrag_seconds = 0.0  # the last one's start and CPU time
        self._futile_level = self._futile_used = 0  # when hurrying last returned little
        self.pace = Pace()
        self._timer: asyncio.TimerHandle | None = None  # of the next check

    @property
    def _is_urgent(self) -> bool:
        has_shrunk = self.keyspace.used_memory < self._futile_used - PRESSURE.unit_bytes
        is_short = PRESSURE.level > (0 if has_shrunk else self._futile_level)
        return is_short or PRESSURE.is_cache_shrinking

    @property
    def _has_work(self) -> bool:
        """Whether a reclaim is running or due, other than a retry that a snapshot may hinder."""
        accepted = self.initial if self.needs_defrag and not self._is_pinned else self.baseline
        is_running = self._timer is None and not self._is_pinned
        return is_running or self._is_excess(self._slack() - accepted)

    def hurry(self) -> None:
        """Check now if memory is short, unless the work has already begun."""
        # Gaps that have survived a sweep, like those of sorted sets, are not about to return.
        PRESSURE.report_gaps(self._slack() - self.baseline if PRESSURE.cache_limit else 0)
        # Refusals can begin before the next call, so until then, assume that there is work.
        PRESSURE.report_reclaim(is_pending=not PRESSURE.is_refusing or self._has_work)
        if self._timer is not None and self._is_urgent:
            self._timer.cancel()
            self.check()

    def check(self) -> None:
        """Start returning unused heap memory to the operating system, if enough has built up.

        Schedules the next check itself.
        """
        now, slack, self._timer = time.monotonic(), self._slack(), None
        self.baseline = min(self.baseline, slack)
        self.checks = self.checks + 1 if self._is_excess(slack - self.baseline) else 0
        has_grown = self.checks >= (1 if self._is_urgent else CHECKS_MIN)
        self.needs_defrag |= has_grown
        self._is_pinned &= not has_grown
        is_retry_due = now >= self.retry_at or self._may_defrag()
        is_due = has_grown or (is_retry_due and self._is_excess(slack - self.initial))
        if is_due and not (self.keyspace.lazyfree_pending or self.compactor.is_running):
            self.checks = 0
            self.retry_at = now + RETRY_SECONDS
            self._run(self._reclaim())
        else:
            self._timer = self.loop.call_later(CHECK_SECONDS, self.check)

    def steps_now(self, growth_min: int) -> Iterator[bool]:
        """Reclaim at the caller's pace, if the slack has grown by `growth_min` bytes."""
        self.baseline = min(self.baseline, slack := self._slack())
        if slack - self.baseline >= growth_min:
            self.needs_defrag, self.defrag_seconds = True, 0.0
            yield from self._reclaim()

    def _run(self, steps: Iterator[bool]) -> None:
        self.pace.share = BUDGET if self._is_urgent else SHARE
        if not self.compactor.is_running and self.pace.run(lambda: next(steps, False)):
            self.loop.call_later(self.pace.pause_seconds, self._run, steps)
        else:
            self._timer = self.loop.call_later(CHECK_SECONDS, self.check)

    def _reclaim(self) -> Iterator[bool]:
        used, slack = self.keyspace.used_memory, self._slack()
        yield from iter(HeapSweep().step, False)
        if self._may_defrag() and self._is_excess(self._slack() - self.initial):
            yield from self._defrag()
            yield from iter(HeapSweep().step, False)
        # Memory freed meanwhile may have been missed, so it counts towards the next sweep.
        self.baseline = self._slack() - max(0, used - self.keyspace.used_memory)
        is_futile = slack - self._slack() < PRESSURE.unit_bytes
        self._futile_level = min(PRESSURE.level, Level.GIVE_BACK) if is_futile else 0
        self._futile_used = self.keyspace.used_memory

    def _defrag(self) -> Iterator[bool]:
        keyspace = self.keyspace
        started, cpu_before, changes = time.monotonic(), self.pace.cpu_seconds, keyspace.changes
        wasted = 0
        for number in range(1, PASSES_MAX + 1):
            defrag = DefragPass(keyspace)
            yield from iter(defrag.step, False)
            is_done = defrag.wasted <= keyspace.used_memory * WASTE_SHARE_MIN
            if is_done or (number > PASSES_MIN and defrag.wasted > wasted * (1 - PROGRESS_MIN)):
                break
            wasted = defrag.wasted
            if self._is_urgent:
                yield from iter(HeapSweep().step, False)
        self.defrag_began, self.defrag_seconds = started, self.pace.cpu_seconds - cpu_before
        # Writes may have opened gaps as fast as the passes closed them.
        was_busy = keyspace.changes - changes > keyspace.total_size * WASTE_SHARE_MIN
        self._is_pinned = defrag.pinned > keyspace.total_size // 2
        self.needs_defrag = (was_busy and not is_done) or self._is_pinned

    def _may_defrag(self) -> bool:
        share = URGENT_CPU_SHARE_MAX if self._is_urgent else CPU_SHARE_MAX
        has_rested = (time.monotonic() - self.defrag_began) * share >= self.defrag_seconds
        cannot_wait = bool(PRESSURE.is_refusing) and not self._is_pinned
        return self.needs_defrag and (has_rested or cannot_wait)

    def _is_excess(self, slack: int) -> bool:
        share = URGENT_SLACK_SHARE_MIN if self._is_urgent else SLACK_SHARE_MIN
        return slack > max(SLACK_BYTES_MIN, self.keyspace.used_memory * share)
