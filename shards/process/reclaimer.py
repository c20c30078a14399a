"""Returns the memory of deleted keys to the operating system, in the background.

The trigger is the shard's slack: resident bytes that hold no data. Some slack can never be
returned (the interpreter, partly used pages), so only its growth since the last sweep counts.
"""

from __future__ import annotations

import asyncio
import os
import time
from typing import Final

from actors.system.figures import resident_bytes
from shards.keyspace.keyspace import Keyspace
from shards.memory.heap import HeapSweep

CHECK_SECONDS: Final = 1.0
CHECKS_MIN: Final = 3
"""Consecutive checks that must find excess slack: memory that is reused soon is better kept."""
SLACK_BYTES_MIN: Final = 2 << 20
SLACK_SHARE_MIN: Final = 1 / 16
"""Slack is excessive once it has grown by both these bytes and this share of the data."""
RETRY_SECONDS: Final = 60.0
"""Slack that survived a sweep is retried this often: a snapshot may have pinned it."""
SLICE_SECONDS: Final = 0.00025
PAUSE_SECONDS: Final = 0.001
"""A sweep works for a slice, then pauses."""


class Reclaimer:
    """Create it before the first key is loaded."""

    def __init__(self, loop: asyncio.AbstractEventLoop, keyspace: Keyspace) -> None:
        self.loop = loop
        self.keyspace = keyspace
        self.initial = self._slack()
        self.retry_at = time.monotonic() + RETRY_SECONDS
        self.baseline = self.initial  # the least slack since the last sweep
        self.checks = 0  # consecutive ones that found excess

    def check(self) -> None:
        """Start a sweep if one is due. Reschedules itself."""
        used, slack = self.keyspace.used_memory, self._slack()
        self.baseline = min(self.baseline, slack)
        threshold = max(SLACK_BYTES_MIN, used * SLACK_SHARE_MIN)
        self.checks = self.checks + 1 if slack - self.baseline > threshold else 0
        is_due = self.checks >= CHECKS_MIN or (
            time.monotonic() >= self.retry_at and slack - self.initial > threshold
        )
        if is_due and not self.keyspace.lazyfree_pending:
            self.checks = 0
            self.retry_at = time.monotonic() + RETRY_SECONDS
            self._sweep(HeapSweep(), used)
        else:
            self.loop.call_later(CHECK_SECONDS, self.check)

    def _sweep(self, sweep: HeapSweep, used_before: int) -> None:
        until = time.monotonic() + SLICE_SECONDS
        while sweep.step():
            if time.monotonic() >= until:
                self.loop.call_later(PAUSE_SECONDS, self._sweep, sweep, used_before)
                return
        # Memory freed during the sweep may have been missed, so it counts towards the next one.
        self.baseline = self._slack() - max(0, used_before - self.keyspace.used_memory)
        self.check()

    def _slack(self) -> int:
        return resident_bytes(os.getpid()) - self.keyspace.used_memory
