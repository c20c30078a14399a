"""Collects from all processes the stats that INFO's sections are built from."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any, Final

from replication.status import Status
from router.common.info import WITHOUT_STATS, Fields
from router.control.health.disk import disk_fields
from router.control.replication.role import Replication
from router.control.stats.samples import Freshness
from router.control.stats.server_stats import ServerStats
from router.control.stats.stats import Histogram, SurveyFigures
from sessions.stats.slowlog import Entry

TIMED: Final = frozenset({"latencystats", "commandlatency"})
SURVEYED: Final = frozenset({"slotstats", "topkeys"})


@dataclass(slots=True)
class Figures:
    """The stats of all processes, from which the INFO sections are built.

    If a process does not reply, its last reported stats are used. After a process restarts, only
    its cumulative counters are available until it reports again.
    """

    stats: ServerStats
    workers: list[Any]  # WorkerStats, or None if a worker has never answered
    shards: list[Any]  # ShardStats, or None
    histograms: dict[str, Histogram]  # by command; empty unless a TIMED section was asked for
    node: int | None = None  # on a shard's own port, the index of the only shard to report
    # Each shard's latency histogram, for the shardlatency section.
    times: list[list[tuple[int, int]] | None] = field(default_factory=list)
    surveys: list[SurveyFigures | None] = field(default_factory=list)  # for slotstats and topkeys
    replication: Status = field(default_factory=Status)
    replicator: list[Any] = field(default_factory=list)  # [WorkerStats] if a replicator has run
    # The workers' stats as received, without the counters of workers that have exited.
    worker_answers: list[Any] = field(default_factory=list)
    names_keys: bool = True  # whether the reader may see text from key names
    queue_waits: list[float | None] = field(default_factory=list)  # seconds, for commandlatency
    disk: Fields = field(default_factory=list)  # for health
    slow: list[Entry] = field(default_factory=list)  # for slowlog, newest first
    clients: list[Any] = field(init=False)  # ClientStats of workers and of shards' ports

    def __post_init__(self) -> None:
        if self.node is not None:
            self.workers, self.shards = [], self.shards[self.node : self.node + 1]
            self.times = self.times[self.node : self.node + 1]
            self.surveys = self.surveys[self.node : self.node + 1]
        ports = [shard["clients"] for shard in self.shards if shard and "clients" in shard]
        self.clients = [*self.workers, *ports, *(self.replicator if self.node is None else ())]

    @property
    def processes(self) -> list[Any]:
        if self.node is not None:
            return [*self.clients, *self.shards]
        own = {"commands": self.stats.commands, "errors": self.stats.errors}
        return [*self.clients, *self.shards, own]


async def collect(
    stats: ServerStats,
    replication: Replication,
    chosen: set[str],
    needed: Freshness,
    *,
    drain: bool,
    node: int | None = None,
) -> Figures:
    """Collect the stats for the `chosen` INFO sections. `needed` limits the age of cached stats.

    With `drain`, first wait until the replication offset includes all acknowledged writes. `node`
    is a shard's index, and limits the result to that shard.
    """
    if chosen <= WITHOUT_STATS:
        status = await replication.status(drain=drain) if "replication" in chosen else None
        return Figures(stats, [], [], {}, node, replication=status or Status())
    status = await replication.status(drain=drain)
    supervisor, samples = stats.supervisor, stats.samples
    worker_answers: list[Any] = []
    # Measure the queue wait first, or it would include the time of the stats requests below.
    waits = (
        await stats.fanout.ask_workers({"op": "queue-wait"}) if "commandlatency" in chosen else []
    )

    async def ask_workers() -> list[Any]:
        worker_answers.extend(await samples.collect("stats", supervisor.workers, needed))
        return worker_answers

    # Query all processes concurrently, so that a busy one delays INFO only once.
    workers, shards, by_command, times, surveys, replicator = await asyncio.gather(
        stats.worker_ledgers.stats.complete(supervisor.workers, ask_workers()),
        stats.shard_ledgers.stats.complete(
            supervisor.shards, samples.collect("stats", supervisor.shards, needed)
        ),
        stats.command_histograms(needed) if chosen & TIMED else nothing(),
        stats.shard_times() if "shardlatency" in chosen else nothing(),
        stats.fanout.ask_shards({"op": "survey", "slots": True})
        if chosen & SURVEYED
        else nothing(),
        stats.replicator_stats(needed),
    )
    figures = Figures(
        stats, workers, shards, dict(by_command), node, times, surveys, status, replicator
    )
    figures.worker_answers, figures.queue_waits = worker_answers, waits
    if "slowlog" in chosen:
        figures.slow = await stats.slow_entries()
    if "health" in chosen:
        figures.disk = await disk_fields()
    return figures


async def nothing() -> list[Any]:
    """Return an empty list. INFO awaits this in place of a stats query that it does not need."""
    return []
