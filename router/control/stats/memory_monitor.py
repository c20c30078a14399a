"""The router's part in memory pressure (actors/ipc/pressure).

It keeps the reading current, sizes the cache, logs each level once, and restarts abandoned work.
"""

from __future__ import annotations

import logging
import os
import time
from functools import partial
from typing import Final

from actors.ipc.pressure import PRESSURE, Holder, Level
from actors.ipc.vitals import ROUTER, shared_words
from actors.system.container import STATED
from actors.system.footprint import DASHBOARD_BYTES
from actors.system.ticks import IDLE_SECONDS, next_tick
from protocol.settings.eviction import shrinkable_bytes
from router.config import Config
from router.control.stats.cache_limit import CALM_SECONDS
from router.control.stats.server_stats import ServerStats
from router.control.supervisor.supervisor import Supervisor

TICK_SECONDS: Final = 0.1
REMEDIES: Final = {
    Level.GIVE_BACK: "returning free pages and suspending optional work",
    Level.HOLD_BACK: "applying backpressure to clients that have not read their output",
    Level.REFUSE: "dropping slow clients and copies, or refusing writes if nothing can be evicted",
    Level.DROP: "refusing writes, and dropping the largest clients, copies, scripts and builds",
}
EXCEEDED: Final = (
    "The processes and the keys that cannot be evicted take more than memory-limit, so the server "
    "cannot stay within it. Raise it, or delete keys."
)
UNMEASURED: Final = (
    "memory-limit is used for sizing, but cannot be enforced, because this kernel does not report "
    "the memory of processes (as under gVisor). Set maxmemory and maxmemory-clients."
)

logger = logging.getLogger("shardis")


class MemoryMonitor:
    """Create it before the first fork."""

    def __init__(self, config: Config, supervisor: Supervisor, stats: ServerStats) -> None:
        self._config, self._supervisor, self._stats = config, supervisor, stats
        plan = supervisor.plan
        self._index_bytes = 0  # what the abandoned index builds need; 0 if there are none
        self._retried_bytes = 0  # the same for their last attempt
        self._key_bytes = partial(plan.page.total, "limited_memory")
        self._evictable_bytes = partial(plan.eviction_board.evictable_bytes, plan.page)
        self._has_caches = shared_words(1)  # whether `cache-databases` is set
        self._unlisted = shared_words(1)  # the memory of the dashboard, which has no vitals
        self._logged = Level.AMPLE
        self._short_at = self._ignored_at = -CALM_SECONDS
        plan.health.vitals.started(ROUTER, os.getpid())
        STATED.usage = lambda: stats.resident.server_bytes() + self._unlisted[0]
        STATED.size = config["memory-limit"]  # an upgrade may have carried a newer value
        PRESSURE.start(plan.health.vitals, self._key_bytes, self._cached_bytes)
        self.apply()

    def apply(self) -> None:
        """Pass the current configuration on to all processes."""
        config = self._config
        self._unlisted[0] = DASHBOARD_BYTES * bool(config["dashboard-port"])
        self._has_caches[0] = bool(config["cache-databases"])
        PRESSURE.configure(config["maxmemory"], is_enforced=config["memory-protection"])

    def _cached_bytes(self) -> int:
        evictable = self._evictable_bytes()
        return shrinkable_bytes(self._key_bytes(), evictable, bool(self._has_caches[0]))

    async def run(self) -> None:
        keys = 0
        while True:
            restored = PRESSURE.restored_limit
            before, keys = keys, self._key_bytes()
            self.apply()
            self._stats.resident.refresh()
            PRESSURE.poll()
            self._stats.cache_limit.update(keys, self._cached_bytes(), restored)
            self._log(PRESSURE.take_peak(), time.monotonic())
            self._resume_indexes()
            await next_tick(IDLE_SECONDS if keys == before else TICK_SECONDS)

    def await_room_for_indexes(self, size: int) -> None:
        """Restart the abandoned index builds once `size` bytes are free. 0 changes nothing."""
        if size:  # an estimate that has proved too low must not cause one attempt after another
            self._index_bytes = max(size, self._index_bytes, self._retried_bytes * 2)

    def _resume_indexes(self) -> None:
        if 0 < self._index_bytes <= PRESSURE.room_until(Level.HOLD_BACK):
            self._retried_bytes, self._index_bytes = self._index_bytes, 0
            logger.info("Memory has become free: restarting the abandoned search index builds")
            ready = [shard for shard in self._supervisor.shards if shard.ready]
            self._supervisor.notify(ready, {"op": "resume-indexes"})

    def _log(self, peak: Level, now: float) -> None:
        if PRESSURE.ignores_stated_limit or STATED.is_unenforced:
            if now - self._ignored_at >= CALM_SECONDS:
                logger.warning(UNMEASURED if STATED.is_unenforced else EXCEEDED)
            self._ignored_at = now
        if peak:
            self._short_at = now
        elif self._logged and now - self._short_at >= CALM_SECONDS:
            self._logged = Level.AMPLE
            logger.info("Memory is no longer short: %s", self._describe())
        for level in map(Level, range(self._logged + 1, peak + 1)):
            self._logged = level
            severity = logging.INFO if level == Level.GIVE_BACK else logging.WARNING
            message = "Memory is short (level %d of 4), %s: %s"
            logger.log(severity, message, level, REMEDIES[level], self._describe())

    def _describe(self) -> str:
        sizes = {"keys": self._key_bytes()}
        sizes |= {one.name.lower().replace("_", " "): PRESSURE.held_bytes(one) for one in Holder}
        held = ", ".join(f"{name} {size >> 20} MB" for name, size in sizes.items() if size >> 20)
        free = f"{max(PRESSURE.free_bytes, 0) >> 20} of {PRESSURE.limit_bytes >> 20} MB are free"
        return f"{free} ({held})" if held else free
