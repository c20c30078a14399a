"""Returns the memory of keys that have moved to another shard to the operating system.

Those keys shared their pages with the keys that stay, so deleting them frees hardly a page. Each
round of compaction empties one range of the heap into the gaps elsewhere (shards/keyspace/zone).
The router asks for it between two batches of slots, and waits. In contrast, the Reclaimer
(shards/process/reclaimer.py) works at its own pace, and is suspended meanwhile.
"""

from __future__ import annotations

import asyncio
import os
import time
from typing import Final

from actors.system.process_stats import resident_bytes
from shards.execution.state.memory_limit import MemoryLimit
from shards.keyspace.defrag import DefragPass
from shards.keyspace.keyspace import Keyspace
from shards.keyspace.zone import Zone
from shards.lane.pace import Pace
from shards.memory.heap import HeapSweep

CHUNK_HEADER_BYTES: Final = 8
SHARE: Final = 1 / 2
"""The share of a busy shard's time. Moves and saves wait for compaction."""
POLL_SECONDS: Final = 0.001
LAZYFREE_SECONDS_MAX: Final = 5.0
"""How long to wait for large values that are being freed in the background."""
ZONE_BYTES_MIN: Final = 4 << 20
ZONE_SHARE_MAX: Final = 1 / 12
"""The largest range of one round, relative to the data. At worst, it is resident twice."""
ROUNDS_MAX: Final = 12
REMAINDER_SHARE: Final = 1 / 4
"""This much of the excess is not worth another round, which visits every key."""
PROGRESS_MIN: Final = 1 / 8
"""A round has failed if it returns less than this share of its range."""
FAILURES_MAX: Final = 4
"""Consecutive failed rounds. A range may hold what cannot move."""


class Compactor:
    """Measures and reduces a shard's *slack*: resident memory that holds no data."""

    def __init__(self, keyspace: Keyspace, limit: MemoryLimit) -> None:
        self._keyspace = keyspace
        self._limit = limit
        self._pace = Pace(SHARE)
        self._end_page: int | None = None
        self.is_running = False

    def slack(self) -> int:
        headers = self._keyspace.total_size * CHUNK_HEADER_BYTES
        used = self._keyspace.used_memory + self._limit.search_bytes
        return resident_bytes(os.getpid()) - used - headers

    async def compact(self, goal: int, spare: int) -> None:
        """Try to bring the slack close to `goal` bytes. O(keys) per round

        Use at most about `spare` bytes of additional memory meanwhile. With 0, only release the
        pages that are already free.
        """
        while self.is_running:  # noqa: ASYNC110 - left over from a cancelled move
            await asyncio.sleep(POLL_SECONDS)
        self.is_running = True
        try:
            until = time.monotonic() + LAZYFREE_SECONDS_MAX
            while self._keyspace.lazyfree_pending and time.monotonic() < until:  # noqa: ASYNC110
                await asyncio.sleep(POLL_SECONDS)
            await self._pace.finish(HeapSweep().step)
            failures = 0
            enough = goal + (self.slack() - goal) * REMAINDER_SHARE
            for _ in range(ROUNDS_MAX if spare else 0):
                before = self.slack()
                if before <= max(goal, enough) or failures == FAILURES_MAX:
                    return
                size = min(before - goal, int(self._keyspace.used_memory * ZONE_SHARE_MAX), spare)
                size = max(size + size // 4, ZONE_BYTES_MIN)
                await self._empty(size)
                failures = failures + 1 if before - self.slack() < size * PROGRESS_MIN else 0
        finally:
            self.is_running = False

    async def _empty(self, size: int) -> None:
        """Move the keys out of the next `size` resident bytes, and release their pages.

        The ranges go down the heap and wrap around. Starting at the top each time would move the
        same blocks again and again: those that fit no gap end up there.
        """
        zone = Zone(size, self._end_page)
        await self._pace.finish(zone.prepare)
        await self._pace.finish(DefragPass(self._keyspace, zone=zone).step)
        await self._pace.finish(zone.release)
        await self._pace.finish(HeapSweep().step)
        self._end_page = zone.first_page or None
