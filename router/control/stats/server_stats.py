"""Keeps the router's own statistics, and the statistics it records about the other processes."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from actors.ipc.boot import REPLICATOR
from actors.ipc.resident import ResidentMemory
from actors.system.ticks import IDLE_SECONDS, next_tick
from protocol.commands import CommandTable
from protocol.histogram import Histograms
from router.config import Config
from router.control.stats.cache_limit import CacheLimit
from router.control.stats.ledger import Ledgers
from router.control.stats.samples import Freshness, Samples
from router.control.stats.stats import Histogram, merged_histograms
from router.control.supervisor.child import Child
from router.control.supervisor.fanout import Fanout
from sessions.acl.denials import Denials
from sessions.stats.slowlog import DIRECTIVES, Entry, Monitor

SAMPLES: Final = 16
SAMPLE_SECONDS: Final = 0.1


class Rates:
    """Per-second rates, averaged over the last 1.6 seconds as in Redis."""

    FIGURES: Final = ("commands", "input_bytes", "output_bytes", "cycles", "cycle_us")

    def __init__(self, read: Callable[[str], int]) -> None:
        self._read = read
        self._last = (time.monotonic(), *map(read, self.FIGURES))
        self._samples: dict[str, deque[float]] = {
            figure: deque([0.0] * SAMPLES, SAMPLES) for figure in self.FIGURES
        }

    def sample(self) -> None:
        """Record each counter's rate since the previous call. O(processes)."""
        now = (time.monotonic(), *map(self._read, self.FIGURES))
        seconds = max(now[0] - self._last[0], 1e-6)
        for index, figure in enumerate(self.FIGURES, 1):
            # A process's counters are lost when it dies, so clamp the rate at zero.
            self._samples[figure].append(max(0, now[index] - self._last[index]) / seconds)
        self._last = now

    def __getitem__(self, figure: str) -> float:
        return sum(self._samples[figure]) / SAMPLES


class ServerStats:
    def __init__(self, config: Config, table: CommandTable, fanout: Fanout) -> None:
        self.table, self.fanout, self.supervisor = table, fanout, fanout.supervisor
        self.cron_paused = False  # DEBUG PAUSE-CRON
        self.started = time.time()
        self.node_rates: list[Rates] = []  # per shard, for INFO on shard ports
        self._begin_rates()
        self.worker_ledgers, self.shard_ledgers = Ledgers(), Ledgers()
        self.replicator_ledgers = Ledgers()
        self.samples = Samples(fanout.ask, self.supervisor.plan.status_board.counts)
        self.resident = ResidentMemory(self.supervisor.plan.health.vitals)
        self.cache_limit = CacheLimit(config)
        self.functions = 0, 0  # the last known numbers of libraries and functions
        self.denials = Denials()  # ACL denials of aliased commands
        self.commands: dict[str, list[int]] = {}  # same format as in stats.ProcessStats
        self.errors: dict[str, int] = {}
        self.monitor = Monitor(self.supervisor.plan.page.next_slow_id)
        self.monitor.apply(config.subset(DIRECTIVES))
        self.histograms = Histograms(len(table))

    async def replicator_stats(self, needed: Freshness) -> list[Any]:
        """Return the replication process's stats as [WorkerStats], or [] if it never ran.

        `needed` says how recent cached stats must be.
        """
        children = list(filter(None, [self.supervisor.replicator]))
        asked = self.samples.collect("stats", children, needed)
        return await self.replicator_ledgers.stats.complete(children, asked)

    async def keep_stats_of(self, shard: Child) -> None:
        """Keep the counters and slow log of a shard that is being removed, for INFO and SLOWLOG."""
        shards, ledgers = list(self.supervisor.shards), self.shard_ledgers
        ask = partial(self.fanout.ask, shards)
        await ledgers.stats.complete(shards, ask({"op": "stats"}))
        await ledgers.histograms.complete(shards, ask({"op": "histograms"}))
        await ledgers.times.complete(shards, ask({"op": "histogram"}))
        (answer,) = await self.fanout.ask([shard], {"op": "slowlog"})
        entries = [*self.monitor.entries, *(answer["entries"] if answer else ())]
        self.monitor.entries.clear()
        self.monitor.entries.extend(sorted(entries, key=lambda entry: entry[0]))

    async def slow_entries(self) -> list[Entry]:
        """Merge the slow logs of all processes, newest first. O(N log N) for N entries"""
        workers, shards = await self.fanout.ask_both({"op": "slowlog"})
        clients: dict[int, tuple[str, bytes]] = {}
        entries: list[Entry] = list(self.monitor.entries)
        for answer in (*workers, *shards):
            if answer:
                clients.update(answer.get("clients", {}))
                entries += answer["entries"]
        entries.sort(key=lambda entry: entry[0], reverse=True)
        return [
            [*entry[:5], *clients[entry[4]]] if not entry[5] and entry[4] in clients else entry
            for entry in entries[: self.monitor.entries.maxlen]
        ]

    async def sample(self) -> None:
        """Sample the per-second rates and peak memory for INFO several times a second, forever.

        Each tick also checks whether the data directory was renamed, and updates the copy of the
        router's state that workers read from shared memory.
        """
        while True:
            await next_tick(SAMPLE_SECONDS if self.rates["input_bytes"] else IDLE_SECONDS)
            self.supervisor.plan.locate_files()
            self.supervisor.plan.before_send()  # some state changes without any control message
            if self.cron_paused:
                continue
            shards = range(len(self.supervisor.shards))
            self.node_rates = [self.rates_of(shard) for shard in shards]
            for rates in (self.rates, self.replication_rates, *self.node_rates):
                rates.sample()
            plan = self.supervisor.plan
            plan.status_board.note_memory(plan.page.total("used_memory"))

    async def command_histograms(self, needed: Freshness) -> dict[str, Histogram]:
        """Return each command's latency histogram, summed over all processes.

        Keys are command names such as "get" or "config|set". `needed` says how recent cached stats
        must be.
        """
        supervisor = self.supervisor
        ask = partial(self.samples.collect, "histograms", needed=needed)
        workers, shards = await asyncio.gather(
            self.worker_ledgers.histograms.complete(supervisor.workers, ask(supervisor.workers)),
            self.shard_ledgers.histograms.complete(supervisor.shards, ask(supervisor.shards)),
        )
        own = {
            self.table.by_id[id].name.lower(): one for id, one in self.histograms.pairs().items()
        }
        merged = merged_histograms([*workers, *shards, own])
        # Omit the internal commands that shards run for a multi-shard command. The worker has
        # recorded the time of the whole command.
        return {name: times for name, times in merged.items() if not name.startswith("shardis.")}

    async def shard_times(self) -> list[Any]:
        """Return one latency histogram per current shard, covering all the commands that it ran."""
        shards = self.supervisor.shards
        count = len(shards)
        asked = self.fanout.ask_shards({"op": "histogram"})
        return (await self.shard_ledgers.times.complete(shards, asked))[:count]

    def reset(self) -> None:
        """Reset the counters, for CONFIG RESETSTAT."""
        self.commands.clear()
        self.errors.clear()
        self.denials.reset()
        self.histograms.clear()
        self.supervisor.plan.page.stopped_scripts = 0
        for ledgers in self.worker_ledgers, self.shard_ledgers, self.replicator_ledgers:
            ledgers.reset()
        self._begin_rates()

    def _begin_rates(self) -> None:
        page = self.supervisor.plan.page
        self.rates = Rates(page.total)
        self.replication_rates = Rates(partial(page.worker, REPLICATOR))
        self.node_rates = []

    def rates_of(self, shard: int) -> Rates:
        """Return a shard's per-second rates of commands, network bytes and event loop cycles."""
        if shard < len(self.node_rates):
            return self.node_rates[shard]
        return Rates(partial(self.supervisor.plan.page.shard, shard))
