"""Limits the memory that a worker's transactions spend on copies of large values."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable


class CopyBudget:
    """A FIFO semaphore that limits the bytes being copied between shards at one time.

    A transaction reserves a value's size before copying it. A value above the limit waits until no
    other copy is in flight.

    `limit(grows)` returns the limit in bytes, or 0 for none. `grows` is true for a copy that may be
    stored, and so enlarge the dataset.
    """

    def __init__(self, limit: Callable[[bool], int]) -> None:
        self._limit = limit
        self._reserved: dict[Hashable, int] = {}
        self._queue = asyncio.Lock()
        self._released = asyncio.Event()

    @property
    def is_near_oom(self) -> bool:
        """Whether so little memory is left below maxmemory that the copy limit is reduced.

        The reduced limit applies only to copies that may be stored, and so grow the dataset.
        """
        return self._limit(True) < self._limit(False)

    async def reserve(self, owner: Hashable, size: int, *, grows: bool) -> None:
        # Only a transaction's first reservation waits, and by then it has all its locks. So the
        # holder of a reservation never waits for another transaction, and cannot deadlock.
        if owner not in self._reserved:
            async with self._queue:
                while self._reserved and (
                    0 < self._limit(grows) < sum(self._reserved.values()) + size
                ):
                    self._released.clear()
                    await self._released.wait()
        self._reserved[owner] = self._reserved.get(owner, 0) + size

    def release(self, owner: Hashable) -> None:
        if self._reserved.pop(owner, None) is not None:
            self._released.set()
