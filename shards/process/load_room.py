"""Keeps the load of a shard's data within the server's memory limit.

Without this, the kernel would kill every start on data that does not fit, and log no cause. A load
first defragments. If that is not enough, a cache that loads a snapshot evicts by its policy. Any
other start fails, because an AOF's commands depend on the keys before them, and a replica must hold
all of its primary's keys.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final, Never

from actors.ipc.boot import Boot
from actors.ipc.pressure import (
    CACHE_UNIT_BYTES_MIN,
    GROWTH_BYTES_PER_MS,
    PRESSURE,
    READING_SHARE_MAX,
    UNIT_BYTES_MIN,
    Level,
    threshold,
)
from actors.system import container
from actors.system.process_stats import shared_excess_bytes, unreclaimable_bytes
from persistence.rdb.loading import LoadError
from protocol.settings.eviction import shrinkable_bytes
from shards.execution.call.runner import Runner
from shards.migration.compaction import Compactor
from shards.process.reclaimer import Reclaimer

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

MB: Final = 1 << 20
ROOM_BYTES_MIN: Final = UNIT_BYTES_MIN
"""Any load fails with less. A running server refuses writes earlier, so its own data loads."""
WORKER_BYTES: Final = 12 * MB
"""The least that a worker takes while it starts, which may be after the load. A cache leaves twice
that for a worker that has yet to be forked."""
WORKER_START_SECONDS: Final = 1.0
CHECK_SECONDS: Final = 0.001
"""Shorter than a step of the load, so that a check follows each."""
READING_SECONDS_MAX: Final = 0.1
RECLAIM_STEP_SECONDS: Final = 0.02

logger = logging.getLogger("shardis")


class LoadRoom:
    """Watches one load. `before_eviction` is called before keys are evicted."""

    def __init__(
        self,
        boot: Boot,
        runner: Runner,
        values: ConfigValues,
        *,
        from_aof: bool,
        may_fail: bool,
        before_eviction: Callable[[], object],
    ) -> None:
        self._boot, self._values, self._from_aof = boot, values, from_aof
        self._keyspace, self._limit = runner.keyspace, runner.memory_limit
        self._may_fail, self._before_eviction = may_fail, before_eviction
        self._empty_bytes = self._keyspace.used_memory
        self._full_bytes = 0  # the keys' memory when the cache ran out of room; 0 if it has room
        self._kept_bytes = container.UNLIMITED_BYTES  # what the keys may take
        self._evicted_keys = self._evicted_bytes = 0
        self._forked_at: dict[int, float] = {}  # by worker, as first seen
        self._pids: list[int] = []
        self._shared_bytes, self._shared_due = 0, 0.0
        compactor = Compactor(self._keyspace, self._limit)
        self._reclaimer = Reclaimer(asyncio.get_running_loop(), self._keyspace, compactor)
        self._reclaiming: Iterator[bool] | None = None

    async def run(self, load: Coroutine[Any, Any, None]) -> None:
        """Run `load`. It waits while the heap is defragmented, which it would otherwise outrun."""
        await self._drive(load)

    @types.coroutine
    def _drive(self, load: Coroutine[Any, Any, None]) -> Generator[Any]:
        with contextlib.suppress(StopIteration):
            awaited = load.send(None)
            while True:
                try:
                    yield awaited
                    while self._reclaiming is not None:
                        yield from asyncio.sleep(CHECK_SECONDS).__await__()
                except BaseException as error:  # as `await` would, pass it on to the load
                    awaited = load.throw(error)
                else:
                    awaited = load.send(None)

    async def watch(self) -> Never:
        """Run between the steps of the load, until cancelled. Raises LoadError."""
        due = 0.0
        while True:
            if (now := time.monotonic()) >= due:
                due = now + self._read()
            self._evict()
            self._reclaim()
            await asyncio.sleep(CHECK_SECONDS)

    def report(self) -> None:
        if self._evicted_keys:
            logger.warning(
                "Left out %d evictable keys (%d MB) of the snapshot, which do not fit into the "
                "memory limit of %d MB. Kept %d keys (%d MB)",
                *(self._evicted_keys, self._evicted_bytes // MB, container.memory_bytes() // MB),
                *(self._keyspace.total_size, self._keyspace.used_memory // MB),
            )

    def _read(self) -> float:
        """Act on the free memory, and return the seconds until it could run short."""
        shards, (unforked, starting) = len(self._boot.topology.shards), self._pending_workers()
        free = self._free_bytes() - unforked * WORKER_BYTES
        PRESSURE.poll()
        # From this level on, even a running cache of the advised size shrinks.
        wanted = threshold(Level.HOLD_BACK, max(PRESSURE.unit_bytes, CACHE_UNIT_BYTES_MIN))
        missing = wanted + (unforked + starting) * WORKER_BYTES - free
        if missing <= 0:
            self._full_bytes, self._kept_bytes = 0, container.UNLIMITED_BYTES
        elif not self._full_bytes:
            # Growing values and an AOF's deletions leave gaps, which a running server has returned.
            self._reclaiming = self._reclaiming or self._reclaimer.steps_now(CACHE_UNIT_BYTES_MIN)
            self._reclaim()
        if missing > 0 and not self._reclaiming and (self._full_bytes or not self._obstacle()):
            self._full_bytes = self._full_bytes or self._keyspace.used_memory
            # Evicted keys return no pages, but leave gaps that the next keys fill.
            self._kept_bytes = min(self._kept_bytes, self._full_bytes - missing // shards)
        has_data = self._keyspace.used_memory - self._empty_bytes > MB
        if free < ROOM_BYTES_MIN and has_data and self._may_fail and not self._reclaiming:
            self._fail()
        return min(-missing / (GROWTH_BYTES_PER_MS * shards) / 1000, READING_SECONDS_MAX)

    def _free_bytes(self) -> int:
        """Return the room within the server's own limit, which a full machine does not lower."""
        reading, pids = container.read_kernel_memory(), self._boot.health.vitals.running().values()
        if stated := self._values["memory-limit"]:
            reading = reading.within(stated, self._resident_bytes([*pids]))
        return reading.own_free

    def _pending_workers(self) -> tuple[int, int]:
        """Return how many workers have yet to be forked, and how many may still be growing."""
        now, workers = time.monotonic(), [index for index, _ in self._boot.topology.workers]
        forked = filter(self._boot.health.vitals.is_running, workers)
        ages = [now - self._forked_at.setdefault(index, now) for index in forked]
        return len(workers) - len(ages), sum(age < WORKER_START_SECONDS for age in ages)

    def _resident_bytes(self, pids: list[int]) -> int:
        """Measure the server for `memory-limit`. New processes outdate the router's corrections."""
        if (started := time.monotonic()) >= self._shared_due or pids != self._pids:
            self._pids, self._shared_bytes = pids, sum(shared_excess_bytes(one)[1] for one in pids)
            self._shared_due = started + (time.monotonic() - started) / READING_SHARE_MAX
        return sum(map(unreclaimable_bytes, pids)) - self._shared_bytes

    def _obstacle(self) -> str:
        """Return why no key may be left out, or "" if some may."""
        values = self._values
        if self._from_aof:
            return "no key can be left out of an AOF"
        if values["replicaof"] or values["sentinel-group"]:
            return "a server that may be a replica must keep all keys"
        self._limit.keep(may_evict=False)  # estimates the size of the keys with a TTL
        keys, evictable = self._keyspace.used_memory, self._limit.cached_bytes
        if values["maxmemory"] and shrinkable_bytes(
            keys, evictable, bool(values["cache-databases"])
        ):
            return ""
        return "maxmemory and its policy do not allow evicting enough keys"

    def _evict(self) -> None:
        keyspace, evictor = self._keyspace, self._limit.evictor
        if (before := keyspace.used_memory) > self._kept_bytes and not self._evicted_keys:
            self._before_eviction()
        while keyspace.used_memory > self._kept_bytes and evictor.evict():
            self._evicted_keys += 1
        self._evicted_bytes += before - keyspace.used_memory

    def _reclaim(self) -> None:
        until = time.monotonic() + RECLAIM_STEP_SECONDS
        while self._reclaiming is not None and time.monotonic() < until:
            if not next(self._reclaiming, False):
                self._reclaiming = None

    def _fail(self) -> Never:
        cause = self._obstacle() or "evicting keys has not freed enough"
        error = LoadError(
            f"The data does not fit into the memory limit of {container.memory_bytes() // MB} MB, "
            f"and {cause}. Raise the limit. If the server may use swap, or the limit is not real, "
            "start with 'memory-protection no'"
        )
        logger.warning("%s", error)
        raise error
