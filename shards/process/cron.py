"""Runs a shard's periodic work: active expiry, eviction, housekeeping and publishing counters."""

from __future__ import annotations

import asyncio
import gc
import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from actors.ipc.boot import Boot
from actors.ipc.pressure import PRESSURE
from actors.ipc.zmtp import trim_links
from actors.system.ticks import until_tick
from lua.memory_watch import guarded_calls
from sessions.stats.slowlog import Monitor
from shards.commands.stream_claims import wake_claimers
from shards.durability.appendonly import AppendOnly
from shards.execution.batch.executor import Executor
from shards.lane.context import Settings
from shards.lane.pace import Pace
from shards.migration.compaction import Compactor
from shards.modules.timeseries.labels import purge_labels
from shards.process.compression import Compression
from shards.process.key_sampling import KeySampling
from shards.process.memory_stats import used_memory
from shards.process.ordered_census import OrderedCensus
from shards.process.reclaimer import Reclaimer
from shards.process.scheduler import Scheduler
from shards.views.field_expiry import expire_fields, has_field_ttls

if TYPE_CHECKING:
    from shards.port.port import ShardPort

EXPIRE_SHARE = 1 / 3
"""Active expiry's share of a busy shard's time, as for redis-server's slow and fast cycles."""
EVICTION_SHARE = 1 / 3
"""Background eviction's share. Commands also evict while the server is above maxmemory."""
REINDEXING_COST = 32
"""The cost of reindexing a hash for search, relative to deleting its expired field.

While indexing lags, the time budget for field expiry is divided by this.
"""
IDLE_WATCH_SECONDS = 0.1
GARBAGE_INTERVAL_SECONDS = 5.0
"""How often Python's cycle collector runs; never inside a batch."""
GARBAGE_SHARE = 1 / 2000
"""The share of time that full garbage collections may use."""
FIELD_TTLS_REPLICATED = (
    "Hash field TTLs are being replicated. Redis 7.2 and Valkey replicas cannot follow them; "
    "shardis and Redis 8 replicas can. To keep client libraries from using field TTLs, restart "
    "with 'redis-version 7.2.6', and remove existing ones with HPERSIST."
)


class Cron:
    """Runs a shard's periodic jobs, each of which reschedules itself at its own rate."""

    def __init__(
        self,
        boot: Boot,
        loop: asyncio.AbstractEventLoop,
        executor: Executor,
        settings: Settings,
        appendonly: AppendOnly,
        scheduler: Scheduler,
        surveying: KeySampling,
        monitor: Monitor,
        port: ShardPort | None,
        compactor: Compactor,
        compression: Compression,
    ) -> None:
        self.boot = boot
        self.loop = loop
        self.executor = executor
        self.settings = settings
        self.appendonly = appendonly
        self.census = OrderedCensus(executor, boot.status_board.counts, boot.index)
        self.scheduler = scheduler
        self.surveying = surveying
        self.monitor = monitor
        self.port = port
        self.compression = compression
        self.runner = executor.runner
        self.keyspace = self.runner.keyspace
        self.expire_cycle_us = 0
        self.cron_us = 0
        self.on_tick: Callable[[], None] = lambda: None
        self.expiry_pace = Pace(EXPIRE_SHARE)
        self.eviction_pace = Pace(EVICTION_SHARE)
        self.purge_pace = Pace()
        self.limited_bytes = 0  # total over all shards at the last maxmemory check
        self.reclaimer = Reclaimer(loop, self.keyspace, compactor)
        self.collected_at = time.monotonic()
        self.collect_all_at = 0.0
        self.expire_from = 0.0  # CLIENT PAUSE suspends expiry until this time
        self.paused = False  # DEBUG PAUSE-CRON
        self.has_warned_of_field_ttls = False
        self.is_purging = False  # a call of _purge_labels is scheduled
        self.eviction: asyncio.TimerHandle | None = None  # None until `start`

    def start(self) -> None:
        self._expire()
        self._cron()
        self._keep_memory_limit()
        self.reclaimer.check()
        self._watch_pressure()

    def set_client_pause(self, mode: str, until: float) -> None:
        """Apply CLIENT PAUSE on this shard: expire no keys until the monotonic time `until`.

        `mode` is "" to end the pause. All other modes have the same effect here.
        """
        self.expire_from = until if mode else 0.0
        self.runner.set_paused(bool(mode))

    def _cron(self) -> None:
        period = 1 / max(1, self.settings.hz)
        if self.paused:
            self.loop.call_later(period, self._cron)
            return
        started = time.monotonic()
        if self.expire_from and started >= self.expire_from:
            self.set_client_pause("", 0.0)
        self.executor.serving.blocking.rest()
        if self.executor.serving.claim_waits and not self.expire_from:
            self.executor.advance_clock()
            wake_claimers(self.runner.context, self.keyspace.now_ms)
            self.executor.expire_waiters()  # sends the replies
            self.scheduler.serve_more()
        if self.executor.tracking.attached:
            self.executor.sweep_tracking()
        self._warn_of_field_ttls()
        self.appendonly.cron()
        self.on_tick()
        self.surveying.cron()
        if not self.is_purging and purge_labels():
            self.purge_pace.skip()
            self._purge_labels()
        trim_links()
        self.compression.cron()
        page, index = self.boot.page, self.boot.index
        page.set_shard(index, "used_memory", used_memory(self.executor))
        page.set_shard(index, "keys", self.keyspace.total_size)
        page.set_database_sizes(index, self.keyspace.database_sizes())
        page.set_shard(index, "changes", self.keyspace.changes)
        processed = self.runner.commands_processed
        if self.port is not None:
            self.port.cron()
            processed += self.port.dispatcher.counts.commands
            page.set_shard(index, "cycles", self.port.reactor.cycles)
            page.set_shard(index, "cycle_us", self.port.reactor.cycle_ns // 1000)
        page.set_shard(index, "commands", processed)
        ended = time.monotonic()
        if ended - self.collected_at > GARBAGE_INTERVAL_SECONDS:
            self.collected_at = ended
            self._collect_garbage()
        self.cron_us += int((time.monotonic() - started) * 1e6)
        self.loop.call_later(until_tick(self.loop, period), self._cron)

    def _purge_labels(self) -> None:
        self.is_purging = self.purge_pace.run(purge_labels)
        if self.is_purging:
            self.loop.call_later(self.purge_pace.pause_seconds, self._purge_labels)

    def _collect_garbage(self) -> None:
        """Run Python's cycle collector.

        A full collection visits all search indexes, so if there are any, full collections are
        rate-limited, and only the youngest generation is collected in between.
        """
        search = self.runner.context.search
        if search is None or not search.indexes:
            gc.collect()
            return
        if self.collected_at < self.collect_all_at:
            gc.collect(0)
            return
        started = time.thread_time()
        gc.collect()
        self.collect_all_at = self.collected_at + (time.thread_time() - started) / GARBAGE_SHARE

    def _warn_of_field_ttls(self) -> None:
        """Log a warning, once, if the shard has hash field TTLs and the server has replicas.

        Some replicas cannot apply field TTLs, and replicas do not announce whether they can.
        """
        is_due = self.boot.status_board.replica_count[0] and not self.has_warned_of_field_ttls
        if is_due and has_field_ttls(self.keyspace):
            self.has_warned_of_field_ttls = True
            logging.getLogger("shardis").warning(FIELD_TTLS_REPLICATED)

    def evict_now(self) -> None:
        """Apply a new maxmemory or policy without waiting for the next check."""
        if self.eviction is not None:
            self.eviction.cancel()
            self._keep_memory_limit()

    def _keep_memory_limit(self, has_backlog: bool = False) -> None:
        """Evict down to maxmemory even without commands, since other shards may have grown."""
        limit, pace = self.runner.memory_limit, self.eviction_pace
        if not has_backlog:
            pace.skip()
        self.runner.refresh_time()
        unfinished = False

        def step() -> bool:  # as long as maxmemory-eviction-tenacity says
            nonlocal unfinished
            before = limit.evictor.evicted
            unfinished = limit.keep(may_evict=not self.executor.locks.has_whole)
            return unfinished and limit.evictor.evicted > before  # no lock ends within a slice

        if limit.maximum:
            pace.run(step)
        else:
            limit.keep()  # it only measures and publishes
        self.census.publish()
        self.executor.serve_waiters()  # send eviction notifications without waiting for a command
        # A lock on the whole shard blocks eviction, so retrying at once would spin.
        if unfinished and not self.executor.locks.has_whole:
            self.scheduler.serve_more()
            self.eviction = self.loop.call_later(pace.pause_seconds, self._keep_memory_limit, True)
        else:
            used = self.boot.page.total("limited_memory") if limit.maximum else 0
            # Above the limit, another shard may have left the eviction to this one.
            near = 0.001 if used > limit.maximum and not unfinished else 0.01
            has_peers = self.boot.page.shards != 1
            is_filling = used > min(limit.maximum * (0.95 if has_peers else 1), self.limited_bytes)
            self.limited_bytes = used
            pause = near if is_filling else until_tick(self.loop, IDLE_WATCH_SECONDS)
            self.eviction = self.loop.call_later(pause, self._keep_memory_limit)

    def _watch_pressure(self, changes_before: int = 0) -> None:
        """Keep the reading of free memory current while the keys change, since they may grow."""
        changes, pause = self.keyspace.changes, until_tick(self.loop, IDLE_WATCH_SECONDS)
        if changes != changes_before:
            PRESSURE.poll()
            pause = min(PRESSURE.seconds_to_reading, pause)
        self.reclaimer.hurry()
        self.runner.context.scripts.guard(guarded_calls())
        self.loop.call_later(pause, self._watch_pressure, changes)

    def is_frozen(self) -> bool:
        """Whether a pause, or a transaction that has locked the whole shard, forbids any change."""
        return bool(self.paused or self.expire_from or self.executor.locks.has_whole)

    def _expire(self, has_backlog: bool = False) -> None:
        """Run a step of active expiry: once per cron period, or faster while there is a backlog."""
        period, pace, has_more = 1 / max(1, self.settings.hz), self.expiry_pace, False
        if not has_backlog:
            pace.skip()
        self.executor.advance_clock()
        self.scheduler.serve_more()
        frozen = self.is_frozen()
        if self.settings.active_expire and not frozen:
            budget = pace.begin()
            unfinished = self.keyspace.expired_time_cap_reached
            started = time.monotonic()
            self.executor.use_expiry_time()
            if self.keyspace.replica:
                self.runner.context.replica.local_expiry.step()
            else:
                self.keyspace.active_expire(int(budget * 1e6), self.settings.active_expire_effort)
            search = self.runner.context.search
            if search is not None and search.follower.lagging:
                budget /= REINDEXING_COST
            more_fields = expire_fields(self.keyspace, int(budget * 1e6))
            self.executor.serve_waiters()
            self.scheduler.serve_more()
            elapsed = time.monotonic() - started
            self._record_expiry(elapsed)
            self.cron_us += int(elapsed * 1e6)
            pace.end()
            has_more = more_fields or self.keyspace.expired_time_cap_reached != unfinished
        self.census.publish()
        pause = pace.pause_seconds if has_more else until_tick(self.loop, period)
        self.loop.call_later(pause, self._expire, has_more)

    def _record_expiry(self, seconds: float) -> None:
        """Record the duration of an active expiry cycle, and report slow ones to LATENCY."""
        self.expire_cycle_us += int(seconds * 1e6)
        threshold = self.monitor.threshold_ms
        if threshold and seconds * 1e3 >= threshold:
            self.monitor.latency.add("expire-cycle", int(seconds * 1e3))
        if slowest := self.keyspace.slowest_expiry():
            self.monitor.latency.add("expire-del", slowest)
