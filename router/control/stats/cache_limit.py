"""Shrinks a cache below `maxmemory` while its keys leave too little memory free.

The cache's share of its configured size is proportional to the room (actors/ipc/pressure). So the
limit settles even where eviction returns no pages, and a short spike costs few keys.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator
from typing import Final

from actors.ipc.pressure import CACHE_UNIT_BYTES_MIN, PRESSURE, STEP_BYTES, Holder, Level, threshold
from actors.system.footprint import advised_for, advised_maxmemory, burst_bytes, process_bytes
from protocol.settings.eviction import CACHE_CAUSES
from router.config import Config

BAND_UNITS: Final = 5
"""The share falls from 1 to 0 over this much room, which ends where REFUSE begins."""
ADVISED_BAND_UNITS: Final = 2
"""The same for the advised size, which is thus kept until HOLD_BACK. If that size does not fit, the
cause is mostly gaps, and evicting early would only add to them."""
SHARE_MIN: Final = 0.1
"""The cache gives up this last share only to avoid DROP, since its gaps may never return."""
STEP_SHARE_MAX: Final = 0.01
CALM_SECONDS: Final = 10.0
"""A shortage is over, and the next one is logged again, after this long without it."""

logger = logging.getLogger("shardis")


class CacheLimit:
    def __init__(self, config: Config) -> None:
        self._config = config
        self._evicted_at = 0.0  # when the limit last cost keys; 0 once its end has been logged
        self.size = 0  # 0 while maxmemory applies

    @property
    def cause(self) -> str:
        """A key of CACHE_CAUSES, or "" while maxmemory applies."""
        if not self.size:
            return ""
        own = (one for one in Holder if one.name.lower() in CACHE_CAUSES)
        if PRESSURE.held_bytes(holder := max(own, key=PRESSURE.held_bytes)) >= PRESSURE.unit_bytes:
            return holder.name.lower()
        return "maxmemory" if self._config["maxmemory"] > self._advice else "overhead"

    @property
    def _advice(self) -> int:
        config, limit = self._config, PRESSURE.limit_bytes
        unreplicated = advised_maxmemory(limit, config["io-workers"], config["shards"])
        return max(unreplicated, advised_for(limit, config.values))

    @property
    def _bands(self) -> tuple[tuple[int, int], ...]:
        """Each size that the cache may keep, and the units of room that all of it needs."""
        maximum = min(self._config["maxmemory"], PRESSURE.limit_bytes)
        return (maximum, BAND_UNITS), (min(maximum, self._advice), ADVISED_BAND_UNITS)

    def _least_room(self, unit: int) -> int:
        """What the keys may always take: the advice, or what fits beside the processes."""
        processes = process_bytes(self._config["io-workers"] + self._config["shards"])
        limit = PRESSURE.limit_bytes
        fitting = limit - threshold(Level.GIVE_BACK, unit) - processes - burst_bytes(limit)
        return max(fitting, self._advice)

    def capacity(self, keys: int, cached: int) -> int:
        """Estimate how much of maxmemory the keys can take before the cache would shrink."""
        maximum: int = self._config["maxmemory"]
        protected = keys - cached
        if not PRESSURE.is_enforced or maximum <= protected:
            return maximum
        # An empty server or a replica does not have a cache's larger unit yet.
        unit = max(PRESSURE.unit_bytes, CACHE_UNIT_BYTES_MIN)
        spare = PRESSURE.spare_bytes - threshold(Level.REFUSE, unit - PRESSURE.unit_bytes)
        # The size that equals its own target in `next_limit`, if growth takes new pages.
        spans = ((max(most - protected, 0), units * unit) for most, units in self._bands)
        size = protected + max(
            min(span * (cached + spare) // (span + band), span) for span, band in spans
        )
        if size >= keys:  # growth can fill the gaps first, but they do not help a shrinking cache
            size = max(size, self._least_room(unit))
        return min(max(size, protected), maximum)

    def update(self, keys: int, cached: int, restored: int = 0) -> None:
        """Take one step, given the bytes of all keys and of the evictable ones.

        `restored` is PRESSURE.restored_limit from before those were read.
        """
        config, unit, now = self._config, PRESSURE.unit_bytes, time.monotonic()
        size = maximum = min(config["maxmemory"], PRESSURE.limit_bytes)
        if cached and PRESSURE.is_enforced and not config["replicaof"]:
            spare, before = PRESSURE.spare_bytes, min(max(self.size or maximum, restored), maximum)
            room = spare + PRESSURE.returning_bytes
            size = max(
                next_limit(min(before, most), most, keys, keys - cached, room, unit, units * unit)
                for most, units in self._bands
            )
            if PRESSURE.held_bytes(Holder.SNAPSHOTS) >= STEP_BYTES // 2:
                size = max(size, before)  # it is behind, and would queue the evicted keys too
            # A fast writer could otherwise use up all the room before the next step. But `keys`
            # lags while a long command writes, so always allow what fits beside the processes.
            ceiling = max(keys + max(spare, unit), self._least_room(unit))
            PRESSURE.cache_limit = min(size, ceiling) if min(size, ceiling) < maximum else 0
        else:
            PRESSURE.cache_limit = 0
        if restored:
            PRESSURE.restored_limit = 0
        self.size = size if size < maximum else 0
        if 0 < self.size < keys * (1 + STEP_SHARE_MAX):
            if not self._evicted_at:
                message = "The cache runs below maxmemory, at %d MB for now, because %s"
                logger.warning(message, size >> 20, CACHE_CAUSES[self.cause])
            self._evicted_at = now
        elif not self.size and 0 < self._evicted_at < now - CALM_SECONDS:
            self._evicted_at = 0.0
            logger.info("The cache can use all of maxmemory again")


@contextlib.asynccontextmanager
async def reserved(size: int) -> AsyncIterator[None]:
    """Have a tight cache make room for what the block allocates, and wait while pages return."""
    PRESSURE.reserved_bytes += size
    try:
        reached, unit = PRESSURE.spare_bytes, PRESSURE.unit_bytes
        if PRESSURE.is_enforced and reached < 0:
            PRESSURE.expect_eviction()
        while PRESSURE.is_cache_shrinking and (spare := PRESSURE.spare_bytes) < unit:
            if spare >= reached + unit:
                reached = spare
                PRESSURE.expect_eviction()
            await asyncio.sleep(0.05)
        yield
    finally:
        PRESSURE.reserved_bytes -= size


def next_limit(
    limit: int, maximum: int, keys: int, protected: int, spare: int, unit: int, band: int
) -> int:
    """Return the limit for the next 100 ms. `spare` is the room before REFUSE, in bytes."""
    if (span := maximum - protected) <= 0:
        return maximum
    target = protected + span * min(max(spare / band, SHARE_MIN * (spare > -unit)), 1)
    # A step is at most the room that is missing or left over, or the limit would oscillate.
    if target < limit:
        missing = max(keys - protected, 0) / span * band - spare
        return int(min(limit, max(target, keys - min(missing, keys * STEP_SHARE_MAX), 1)))
    left = spare - (limit - protected) / span * band
    step = min(left, maximum * STEP_SHARE_MAX) if spare > SHARE_MIN * band else span
    return int(min(target, max(limit + step, protected)))
