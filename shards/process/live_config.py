"""Applies configuration to a shard's components, at startup and on CONFIG SET."""

from __future__ import annotations

from typing import TYPE_CHECKING

from actors.ipc.boot import Boot
from actors.system.collation import apply_collation
from actors.system.diagnosis import apply_diagnosis
from protocol.settings.eviction import cache_databases, eviction_policy
from protocol.settings.replica_mode import enforced_maxmemory
from sessions.stats.slowlog import Monitor
from shards.durability.appendonly import AppendOnly
from shards.execution.batch.executor import Executor
from shards.execution.scripts.scripts import ShardScripts
from shards.lane.context import Settings
from shards.lane.lrm import ModificationClock
from shards.modules.search.index.settings import SEARCH
from shards.process.compression import Compression
from shards.process.key_sampling import KeySampling

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from shards.port.port import ShardPort

NEVER_MS = 10**9
"""The cap on latency-monitor-threshold. No event takes longer, so higher values mean the same."""


class LiveConfig:
    """Applies CONFIG SET to a running shard.

    It updates two copies of the configuration. `values` is a dict of all directives. `settings` has
    only the directives that command handlers and periodic jobs read.
    """

    def __init__(
        self,
        boot: Boot,
        executor: Executor,
        scripts: ShardScripts,
        settings: Settings,
        values: ConfigValues,
        appendonly: AppendOnly,
        surveying: KeySampling,
        monitor: Monitor,
        port: ShardPort | None,
        compression: Compression,
    ) -> None:
        self.boot = boot
        self.executor = executor
        self.scripts = scripts
        self.settings = settings
        self.values = values
        self.appendonly = appendonly
        self.surveying = surveying
        self.monitor = monitor
        self.port = port
        self.compression = compression
        self.runner = executor.runner
        self.keyspace = self.runner.keyspace
        self.modification_clock = ModificationClock(self.keyspace)

    def apply(self, changes: ConfigValues) -> None:
        self.settings.update(changes)
        SEARCH.update(changes)
        apply_diagnosis(changes)
        apply_collation(changes)
        self.values.update(changes)
        self.settings.maxmemory_policy = eviction_policy(self.values).encode()
        self.appendonly.apply(changes)
        self.runner.context.replica.configure(self.values)
        slow_ms = min(int(self.values["latency-monitor-threshold"]), NEVER_MS)
        self.appendonly.log.slow_ns = slow_ms * 1_000_000
        if self.port is not None:
            self.port.apply(changes)
        if "notify-keyspace-events" in changes:
            self.runner.context.keyspace_events.set_classes(changes["notify-keyspace-events"])
        self.runner.context.effects.set_lazy(
            expire=self.values["lazyfree-lazy-expire"],
            eviction=self.values["lazyfree-lazy-eviction"],
            server_del=self.values["lazyfree-lazy-server-del"],
        )
        self.scripts.busy_ms = int(self.values["busy-reply-threshold"])
        self.scripts.limit_ms = int(self.values["script-time-limit"])
        self.scripts.calls_all = bool(self.values.get("disable-deny-scripts", False))
        self.runner.set_limits(self.settings.proto_max_bulk_len)
        self.monitor.apply(self.values)
        self.surveying.keep(self.values["key-survey"] == "always")
        self.keyspace.watch_expiry(min(self.monitor.threshold_ms, NEVER_MS))
        tracking = bool(self.values["latency-tracking"])
        self.runner.set_monitor(self.monitor, tracking)
        if self.port is not None:
            self.port.dispatcher.set_memory_limit(self.boot.page, enforced_maxmemory(self.values))
            limit = self.port.connections.client_limit()
            self.port.dispatcher.set_client_limit(self.boot.page, True, self.boot.index, limit)
            self.port.dispatcher.set_monitor(self.monitor, tracking)
        self.share_tracking()
        self.keyspace.set_limits(changes)
        self.compression.apply()
        self.keyspace.lfu = b"lfu" in self.settings.maxmemory_policy
        self.modification_clock.enable(self.settings.maxmemory_policy.endswith(b"-lrm"))
        self._limit_memory()
        self.keyspace.lfu_log_factor = self.settings.lfu_log_factor
        self.keyspace.lfu_decay_minutes = self.settings.lfu_decay_time

    def share_tracking(self) -> None:
        """Set this shard's limit on tracked keys to an equal share of tracking-table-max-keys."""
        keys_max = int(self.values["tracking-table-max-keys"])
        self.executor.tracking.keys_max = -(-keys_max // max(1, len(self.boot.topology.shards)))
        if self.executor.tracking.attached:
            self.executor.sweep_tracking()  # send invalidations for the excess keys now

    def _limit_memory(self) -> None:
        self.runner.set_memory_limit(
            enforced_maxmemory(self.values),
            self.settings.maxmemory_policy,
            int(self.values["maxmemory-samples"]),
            int(self.values["maxmemory-eviction-tenacity"]),
            cache_databases(self.values),
        )
        if self.runner.context.search is not None:
            self.runner.context.search.resume_builds()
