"""Reports a shard's stats to the router, and applies CONFIG RESETSTAT."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from actors.ipc.messages import Stats
from actors.ipc.zmtp import link_stats, reset_link_stats
from actors.system.process_stats import own_process_stats
from sessions.net.fused_loop import FusedLoop
from shards.durability.appendonly import AppendOnly
from shards.durability.saving import Saving
from shards.execution.batch.executor import Executor
from shards.execution.scripts.scripts import ShardScripts
from shards.memory.heap import allocator_figures
from shards.process.cron import Cron
from shards.process.loader import Loader
from shards.process.memory_stats import MemoryStats, used_memory
from shards.process.scheduler import Scheduler
from shards.views.field_expiry import expired_fields, hashes_with_field_ttls

if TYPE_CHECKING:
    from shards.port.port import ShardPort


class StatsReporter:
    """Collects the counters of the shard's components."""

    fused_loop: FusedLoop | None = None

    def __init__(
        self,
        executor: Executor,
        scripts: ShardScripts,
        memory: MemoryStats,
        appendonly: AppendOnly,
        saving: Saving,
        loader: Loader,
        scheduler: Scheduler,
        cron: Cron,
        port: ShardPort | None,
    ) -> None:
        self.executor = executor
        self.scripts = scripts
        self.memory = memory
        self.appendonly = appendonly
        self.saving = saving
        self.loader = loader
        self.scheduler = scheduler
        self.cron = cron
        self.port = port
        self.runner = executor.runner
        self.keyspace = self.runner.keyspace
        self.lazyfreed_before = 0  # baselines for CONFIG RESETSTAT
        self.expired_fields_before = 0

    def answer(self, message: Stats) -> Any:
        match message["op"]:
            case "stats":
                return self.statistics()
            case "histograms":
                table = self.runner.table.table
                found = self.runner.histograms.pairs()
                if self.port is not None:  # add the commands that run in the session
                    found = {**self.port.dispatcher.counts.histograms.pairs(), **found}
                return {table.by_id[id].name.lower(): pairs for id, pairs in found.items()}
            case "histogram":
                return self.runner.histograms.together()
            case "malloc":
                return allocator_figures()
            case "resetstat":
                self.runner.reset_statistics()
                self.keyspace.reset_statistics()
                self.lazyfreed_before = self.keyspace.lazyfreed
                self.expired_fields_before = expired_fields()
                self.runner.memory_limit.reset_statistics()
                self.cron.expire_cycle_us = 0
                self.cron.cron_us = 0
                self.scripts.reset_statistics()
                self.scheduler.commands_at_once = 0
                reset_link_stats()
                if self.port is not None:
                    self.port.connections.reset_statistics()
        return None

    def statistics(self) -> dict[str, Any]:
        """Return this shard's stats, as the reply to the router's "stats" request.

        `ShardStats` in router/control/stats/stats.py describes the fields.
        """
        keyspace, search = self.keyspace, self.runner.context.search
        self.runner.refresh_time()
        self.executor.serving.delegates.drop_served()
        process = own_process_stats()
        memory = self.memory.statistics(process["rss"])
        compressed, stored_bytes, plain_bytes = keyspace.compressed
        memory["overhead_memory"] += self.executor.tracking.figures[-1]
        return {
            **process,
            **link_stats(),
            **(self.fused_loop.statistics() if self.fused_loop is not None else {}),
            "messages": self.scheduler.messages,
            **memory,
            "processed": self.runner.commands_processed,
            "commands": self.runner.command_statistics(),
            "errors": {code.decode(errors="replace"): n for code, n in self.runner.errors.items()},
            "used_memory": used_memory(self.executor),
            "compressed_strings": compressed,
            "compressed_stored_bytes": stored_bytes,
            "compressed_plain_bytes": plain_bytes,
            "lazyfree_pending": keyspace.lazyfree_pending,
            "lazyfreed": keyspace.lazyfreed - self.lazyfreed_before,
            "expired_stale_percent": keyspace.expired_stale_percent,
            "databases": {
                number: [
                    keyspace.size(number),
                    keyspace.expiring_size(number),
                    keyspace.average_ttl_ms(number),
                    *(index.total_bytes for index in self.memory.indexes()[number]),
                    hashes_with_field_ttls(keyspace, number),
                ]
                for number in range(self.runner.context.databases)
                if keyspace.size(number)
            },
            "hits": keyspace.hits,
            "misses": keyspace.misses,
            "local_expires": len(self.runner.context.replica.local_expiry),
            "expired": keyspace.expired,
            "expired_fields": expired_fields() - self.expired_fields_before,
            "expired_time_cap_reached": keyspace.expired_time_cap_reached,
            "evicted": self.runner.memory_limit.evictor.evicted,
            "above_limit_ms": self.runner.memory_limit.above_ns // 1_000_000,
            "above_limit_now_ms": self.runner.memory_limit.above_now_ns() // 1_000_000,
            "expire_cycle_us": self.cron.expire_cycle_us,
            "cron_us": self.cron.cron_us,
            "commands_at_once": self.scheduler.commands_at_once,
            "changes": keyspace.changes,
            "watched_keys": self.executor.watches.figures[1],
            "tracking": self.executor.tracking.figures,
            "subscriptions": self.runner.context.channels.figures,
            "channel_bytes": self.runner.context.channels.memory,
            **self.scripts.statistics,
            "cached_bytes": self.runner.memory_limit.cached_bytes,
            "transit_bytes": self.runner.memory_limit.transit_bytes,
            "uncounted_bytes": self.runner.memory_limit.uncounted_bytes,
            "search_bytes": self.runner.memory_limit.search_bytes,
            "indexes": [] if search is None else search.statistics(),
            "skipped_indexes": [] if search is None else list(search.skipped.items()),
            "stopped_indexes": [] if search is None else search.stopped(),
            "log": self.appendonly.stats(),
            "persistence": self.saving.figures(),
            "loading": self.loader.progress(),
            "blocked_clients": self.executor.serving.blocking.clients
            + (len(self.port.acks.blocked) if self.port is not None else 0),
            "blocking_keys": self.executor.serving.blocking.waited_keys,
            "blocking_keys_on_nokey": self.executor.serving.blocking.removal_keys,
            **({"clients": self.port.statistics()} if self.port is not None else {}),
        }
