"""Builds the /metrics response: the server's stats in the Prometheus format.

The `redis_` metrics cover the whole server. They have redis_exporter's names and labels, so that
existing alerts and queries still work. Metrics that Redis lacks, such as those per shard, start
with `shardis_`.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
    SummaryMetricFamily,
)
from prometheus_client.registry import Collector

from dashboard.alerts import Evidence
from dashboard.check_metrics import check_metrics
from dashboard.connection import Connection, Credentials, Refusal, Target, Word
from dashboard.memory_metrics import memory_metrics
from dashboard.public_errors import public_text
from dashboard.replication_metrics import replication_metrics
from dashboard.search_metrics import search_metrics
from dashboard.shape_metrics import shape_metrics
from dashboard.stats import InfoSample, percentiles_of
from shardctl.common.client import ProtocolError
from shardctl.common.escaping import printable
from shardctl.common.status import SERVING, Process, parse_fields, parse_info, process_name
from shardctl.diagnosis.checks.reading import Reading

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
SECTIONS: Final = ("everything", "shardlatency", "batching", "slowlog", "health")
RENAMED: Final = {
    # Clients
    "maxclients": "max_clients",
    "client_recent_max_input_buffer": "client_recent_max_input_buffer_bytes",
    "client_recent_max_output_buffer": "client_recent_max_output_buffer_bytes",
    # Memory
    "used_memory": "memory_used_bytes",
    "used_memory_rss": "memory_used_rss_bytes",
    "used_memory_peak": "memory_used_peak_bytes",
    "used_memory_overhead": "memory_used_overhead_bytes",
    "used_memory_startup": "memory_used_startup_bytes",
    "used_memory_dataset": "memory_used_dataset_bytes",
    "used_memory_lua": "memory_used_lua_bytes",
    "used_memory_vm_eval": "memory_used_vm_eval_bytes",
    "used_memory_vm_functions": "memory_used_vm_functions_bytes",
    "used_memory_vm_total": "memory_used_vm_total",
    "used_memory_scripts": "memory_used_scripts_bytes",
    "used_memory_scripts_eval": "memory_used_scripts_eval_bytes",
    "used_memory_functions": "memory_used_functions_bytes",
    "allocator_active": "allocator_active_bytes",
    "allocator_allocated": "allocator_allocated_bytes",
    "allocator_resident": "allocator_resident_bytes",
    "allocator_muzzy": "allocator_muzzy_bytes",
    "mem_overhead_db_hashtable_rehashing": "mem_overhead_db_hashtable_rehashing_bytes",
    "maxmemory": "memory_max_bytes",
    "total_system_memory": "total_system_memory_bytes",
    "mem_not_counted_for_evict": "mem_not_counted_for_eviction_bytes",
    "mem_total_replication_buffers": "mem_total_replication_buffers_bytes",
    "mem_cluster_links": "mem_cluster_links_bytes",
    "mem_aof_buffer": "mem_aof_buffer_bytes",
    "mem_replication_backlog": "mem_replication_backlog_bytes",
    # Persistence
    "loading": "loading_dump_file",
    "rdb_last_save_time": "rdb_last_save_timestamp_seconds",
    "rdb_last_bgsave_time_sec": "rdb_last_bgsave_duration_sec",
    "rdb_current_bgsave_time_sec": "rdb_current_bgsave_duration_sec",
    "rdb_saves": "rdb_saves_total",
    "rdb_last_cow_size": "rdb_last_cow_size_bytes",
    "rdb_last_load_keys_expired": "rdb_last_load_expired_keys",
    "rdb_last_load_keys_loaded": "rdb_last_load_loaded_keys",
    "aof_last_rewrite_time_sec": "aof_last_rewrite_duration_sec",
    "aof_current_rewrite_time_sec": "aof_current_rewrite_duration_sec",
    "aof_last_cow_size": "aof_last_cow_size_bytes",
    "aof_current_size": "aof_current_size_bytes",
    "aof_base_size": "aof_base_size_bytes",
    # Stats
    "expired_stale_perc": "expired_stale_percentage",
    "current_eviction_exceeded_time": "current_eviction_exceeded_time_ms",
    "migrate_cached_sockets": "migrate_cached_sockets_total",
    "active_defrag_hits": "defrag_hits",
    "active_defrag_misses": "defrag_misses",
    "active_defrag_key_hits": "defrag_key_hits",
    "active_defrag_key_misses": "defrag_key_misses",
    # Replication
    "repl_backlog_size": "replication_backlog_bytes",
    "repl_backlog_active": "repl_backlog_is_active",
    "repl_backlog_histlen": "repl_backlog_history_bytes",
    "sync_full": "replica_resyncs_full",
    "sync_partial_ok": "replica_partial_resync_accepted",
    "sync_partial_err": "replica_partial_resync_denied",
}
"""Gauges whose redis_exporter name differs from the INFO field."""
_SAME_NAME = """
uptime_in_seconds process_id io_threads_active hz configured_hz connected_clients blocked_clients
tracking_clients clients_in_timeout_table total_blocking_keys total_blocking_keys_on_nokey
allocator_frag_ratio allocator_frag_bytes allocator_rss_ratio allocator_rss_bytes
number_of_cached_scripts number_of_functions number_of_libraries mem_fragmentation_ratio
mem_fragmentation_bytes mem_clients_slaves mem_clients_normal lazyfree_pending_objects
lazyfreed_objects active_defrag_running async_loading rdb_changes_since_last_save
rdb_bgsave_in_progress rdb_last_bgsave_status aof_enabled aof_rewrite_in_progress
aof_rewrite_scheduled aof_pending_rewrite aof_buffer_length aof_pending_bio_fsync
aof_delayed_fsync aof_last_bgrewrite_status aof_last_write_status module_fork_in_progress
module_fork_last_cow_size pubsub_channels pubsub_patterns pubsubshard_channels tracking_total_keys
tracking_total_items tracking_total_prefixes instantaneous_eventloop_cycles_per_sec
instantaneous_eventloop_duration_usec connected_slaves repl_backlog_first_byte_offset
master_repl_offset second_repl_offset slave_expires_tracked_keys cluster_enabled
cluster_connections slave_priority pubsub_clients watching_clients total_watched_keys
"""
SAME_NAME: Final = frozenset(_SAME_NAME.split())
"""Gauges whose redis_exporter name is the INFO field."""
COUNTERS: Final = {
    "total_connections_received": "connections_received_total",
    "total_commands_processed": "commands_processed_total",
    "keyspace_hits": "keyspace_hits_total",
    "keyspace_misses": "keyspace_misses_total",
    "expired_keys": "expired_keys_total",
    "evicted_keys": "evicted_keys_total",
    "rejected_connections": "rejected_connections_total",
    "total_net_input_bytes": "net_input_bytes_total",
    "total_net_output_bytes": "net_output_bytes_total",
    "total_net_repl_input_bytes": "net_repl_input_bytes_total",
    "total_net_repl_output_bytes": "net_repl_output_bytes_total",
    "expired_time_cap_reached_count": "expired_time_cap_reached_total",
    "expire_cycle_cpu_milliseconds": "expire_cycle_cpu_time_ms_total",
    "evicted_clients": "evicted_clients_total",
    "evicted_scripts": "evicted_scripts_total",
    "expired_subkeys": "expired_subkeys_total",
    "client_query_buffer_limit_disconnections": "client_query_buffer_limit_disconnections_total",
    "client_output_buffer_limit_disconnections": "client_output_buffer_limit_disconnections_total",
    "total_eviction_exceeded_time": "eviction_exceeded_time_ms_total",
    "eventloop_cycles": "eventloop_cycles_total",
    "eventloop_duration_sum": "eventloop_duration_sum_usec_total",
    "eventloop_duration_cmd_sum": "eventloop_duration_cmd_sum_usec_total",
    "used_cpu_sys": "cpu_sys_seconds_total",
    "used_cpu_user": "cpu_user_seconds_total",
    "used_cpu_sys_children": "cpu_sys_children_seconds_total",
    "used_cpu_user_children": "cpu_user_children_seconds_total",
    "used_cpu_sys_main_thread": "cpu_sys_main_thread_seconds_total",
    "used_cpu_user_main_thread": "cpu_user_main_thread_seconds_total",
    "unexpected_error_replies": "unexpected_error_replies",
    "total_error_replies": "total_error_replies",
    "dump_payload_sanitizations": "dump_payload_sanitizations",
    "total_reads_processed": "total_reads_processed",
    "total_writes_processed": "total_writes_processed",
    "io_threaded_reads_processed": "io_threaded_reads_processed",
    "io_threaded_writes_processed": "io_threaded_writes_processed",
    "reply_buffer_shrinks": "reply_buffer_shrinks_total",
    "reply_buffer_expands": "reply_buffer_expands_total",
    "acl_access_denied_auth": "acl_access_denied_auth_total",
    "acl_access_denied_cmd": "acl_access_denied_cmd_total",
    "acl_access_denied_key": "acl_access_denied_key_total",
    "acl_access_denied_channel": "acl_access_denied_channel_total",
    "acl_access_denied_tls_cert": "acl_access_denied_tls_cert_total",
}
OWN_METRICS: Final = {
    "stopped_scripts": "stopped_scripts_total",
    "held_clients": "held_clients",
    "held_bytes": "held_bytes",
    "total_held_replies": "held_replies_total",
    "total_held_usec": "held_usec_total",
    "total_held_timeouts": "held_timeouts_total",
    "sync_replicas": "sync_replicas",
    "sync_lease": "sync_lease",
}
"""Maps INFO fields that Redis lacks to metric names, without the `shardis_` prefix."""
OF_SHARDS: Final = (
    ("slots", "slots", "Hash slots owned by the shard."),
    ("keys", "keys", "Keys in the shard."),
    ("memory_used_bytes", "used_memory", "Memory allocated for the shard's data."),
    ("memory_used_rss_bytes", "rss", "Resident set size of the shard process."),
    ("connections", "connections", "Clients connected directly to the shard's port."),
    ("blocked_clients", "blocked", "Clients blocked on the shard's keys."),
    ("queued_bytes", "queued_bytes", "Size of the commands in flight to the shard."),
    ("saved_percent", "saved_perc", "Progress of the current snapshot; 100 if none is running."),
    ("commands_processed_total", "commands", "Commands processed by the shard."),
    ("keyspace_hits_total", "hits", "Successful key lookups."),
    ("keyspace_misses_total", "misses", "Failed key lookups."),
    ("expired_keys_total", "expired", "Keys deleted on expiry."),
    ("evicted_keys_total", "evicted", "Keys evicted because of maxmemory."),
)
"""Per-shard metrics: the name after `shardis_shard_`, the INFO field, and the help text."""
LIMITS: Final = ("client-output-buffer-limit", "io-threads", "databases")
"""Directives that each scrape fetches with CONFIG GET."""
EMPTY_DATABASES_MAX: Final = 16
"""Databases from this index on have no series while they are empty."""
CLUSTER_COUNTERS: Final = {
    "cluster_stats_messages_sent": "cluster_messages_sent_total",
    "cluster_stats_messages_received": "cluster_messages_received_total",
}
WORDS: Final = {"ok": 1.0, "err": 0.0, "fail": 0.0}
INSTANCE: Final = (
    *("role", "redis_version", "redis_build_id", "redis_mode", "os", "maxmemory_policy"),
    *("tcp_port", "run_id", "process_id", "master_replid"),
)


class Down(Collector):
    """The metrics reported when the server does not respond."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def collect(self) -> Iterator[Metric]:
        yield gauge("redis_up", "1 if the server responded to the scrape.", 0)
        error = labelled("exporter_last_scrape_error", "1 if the scrape failed.", ["err"])
        error.add_metric([self._reason], 1)
        yield error
        yield from check_metrics(Reading.refused(time.time(), self._reason))


@dataclass(frozen=True, slots=True)
class Extras:
    """The replies that a scrape needs besides INFO. A field is empty if its command failed."""

    spikes: Sequence[Any]  # LATENCY LATEST
    durations: Sequence[Any]  # LATENCY HISTOGRAM
    limits: dict[str, str]  # values of LIMITS
    cluster: dict[str, str]  # CLUSTER INFO


class Scrape(Collector):
    """Builds the metric families of one successful scrape, which took `seconds` to fetch."""

    def __init__(
        self, look: InfoSample, extras: Extras, seconds: float, evidence: Evidence | None = None
    ) -> None:
        self._look = look
        self._evidence = evidence or Evidence()
        self._extras = extras
        self._seconds = seconds

    def collect(self) -> Iterator[Metric]:
        look = self._look
        yield gauge("redis_up", "1 if the server responded to the scrape.", 1)
        error = labelled("exporter_last_scrape_error", "1 if the scrape failed.", ["err"])
        error.add_metric([""], 0)
        yield error
        yield gauge(
            "redis_exporter_last_scrape_duration_seconds", "Scrape duration.", self._seconds
        )
        yield gauge(
            "redis_start_time_seconds",
            "Server start time as a Unix timestamp.",
            round(time.time() - look.number("uptime_in_seconds")),
        )
        info = GaugeMetricFamily(
            "redis_instance_info", "Server version, mode and identity.", labels=INSTANCE
        )
        info.add_metric([look.info.get(name, "") for name in INSTANCE], 1)
        yield info
        yield from check_metrics(self._evidence.reading(look))
        yield from self._figures()
        yield from self._limits()
        yield from self._cluster()
        yield from replication_metrics(
            look.status.replication, look.info.get("slave_read_only", "")
        )
        yield gauge(
            "shardis_lost_replicas",
            "Replicas that have disconnected and not been replaced, or are missing from the group.",
            max(len(look.info.get("lost_replicas", "").split()), look.number("missing_replicas")),
        )
        if shared := look.info.get("shared_config"):
            yield gauge(
                "shardis_shared_config_drift",
                "1 if the group's members differ in users or settings, or cannot exchange them.",
                int(shared == "drift"),
            )
        if guarantee := look.info.get("sync_guarantee"):
            yield gauge(
                "shardis_sync_guarantee_inactive",
                "1 if min-sync-replicas is set, but a failover could still lose writes.",
                int(guarantee != "active"),
            )
        yield from memory_metrics(look.info)
        yield from search_metrics(look.info)
        yield from shape_metrics(look)
        yield from self._databases()
        yield from self._commands()
        yield self._command_durations()
        yield from self._events()
        yield from self._processes()

    def _figures(self) -> Iterator[Metric]:
        look = self._look
        for name, text in look.info.items():
            value = WORDS.get(text, look.number(name))
            if name in COUNTERS:
                yield counter(f"redis_{COUNTERS[name]}", f"INFO {name}", value)
            elif own := OWN_METRICS.get(name):
                family = counter if own.endswith("_total") else gauge
                yield family(f"shardis_{own}", f"INFO {name}", value)
            elif name in RENAMED or name in SAME_NAME:
                yield gauge(f"redis_{RENAMED.get(name, name)}", f"INFO {name}", value)
        yield gauge(
            "redis_latest_fork_seconds",
            "INFO latest_fork_usec",
            look.number("latest_fork_usec") / 1e6,
        )
        for name in ("maxclients", "maxmemory"):
            yield gauge(f"redis_config_{name}", f"CONFIG GET {name}", look.number(name))

    def _limits(self) -> Iterator[Metric]:
        """Yield metrics for io-threads and client-output-buffer-limit.

        As in redis_exporter, each client class has three series: hard limit, soft limit and
        seconds.
        """
        limits = self._extras.limits
        if "io-threads" in limits:
            yield gauge(
                "redis_config_io_threads", "CONFIG GET io-threads", float(limits["io-threads"])
            )
        name = "config_client_output_buffer_limit"
        size = labelled(f"{name}_bytes", "Client output buffer limit.", ["class", "limit"])
        duration = labelled(
            f"{name}_overcome_seconds",
            "Time a client may exceed the soft limit.",
            ["class", "limit"],
        )
        words = limits.get("client-output-buffer-limit", "").split()
        for kind, hard, soft, seconds in zip(*(words[at::4] for at in range(4)), strict=True):
            size.add_metric([kind, "hard"], float(hard))
            size.add_metric([kind, "soft"], float(soft))
            duration.add_metric([kind, "soft"], float(seconds))
        yield from (size, duration)

    def _cluster(self) -> Iterator[Metric]:
        for name, text in self._extras.cluster.items():
            if not name.startswith("cluster_"):
                continue
            value = WORDS[text] if text in WORDS else float(text)
            if name in CLUSTER_COUNTERS:
                yield counter(f"redis_{CLUSTER_COUNTERS[name]}", f"CLUSTER INFO {name}", value)
            else:
                yield gauge(f"redis_{name}", f"CLUSTER INFO {name}", value)

    def _databases(self) -> Iterator[Metric]:
        families = {
            "keys": labelled("db_keys", "Keys per database.", ["db"]),
            "expires": labelled("db_keys_expiring", "Keys with a TTL per database.", ["db"]),
            "avg_ttl": labelled("db_avg_ttl_seconds", "Average TTL per database.", ["db"]),
        }
        for name, text in self._look.info.items():
            if name.startswith("db") and name[2:].isdigit():
                fields = parse_fields(text)
                fields["avg_ttl"] /= 1000
                for field, family in families.items():
                    family.add_metric([name], fields[field])
        databases = self._extras.limits.get("databases", EMPTY_DATABASES_MAX)
        count = 1 if self._extras.cluster else int(databases)
        for number in range(min(count, EMPTY_DATABASES_MAX)):
            if f"db{number}" not in self._look.info:
                for field in ("keys", "expires"):
                    families[field].add_metric([f"db{number}"], 0)
        yield from families.values()

    def _commands(self) -> Iterator[Metric]:
        calls = labelled("commands_total", "Calls per command.", ["cmd"])
        duration = labelled(
            "commands_duration_seconds_total", "Total execution time per command.", ["cmd"]
        )
        failed = labelled(
            "commands_failed_calls_total", "Calls that failed during execution.", ["cmd"]
        )
        rejected = labelled(
            "commands_rejected_calls_total", "Calls rejected before execution.", ["cmd"]
        )
        percentiles = SummaryMetricFamily(
            "redis_latency_percentiles_usec", "Latency percentiles per command.", labels=["cmd"]
        )
        for name, figures in self._look.status.commands.items():
            calls.add_metric([name], figures["calls"])
            duration.add_metric([name], figures["usec"] / 1e6)
            failed.add_metric([name], figures["failed_calls"])
            rejected.add_metric([name], figures["rejected_calls"])
            known = percentiles_of(self._look.info, name)
            percentiles.add_metric([name], figures["calls"], figures["usec"])
            for percent, value in known.items():
                percentiles.add_sample(
                    "redis_latency_percentiles_usec",
                    {"cmd": name, "quantile": percent[1:]},  # "99", as in redis_exporter
                    value,
                )
        yield from (calls, duration, failed, rejected, percentiles)
        errors = labelled("errors_total", "Error replies per error code.", ["err"])
        counts: Counter[str] = Counter()  # two codes may escape to the same label
        for name, text in self._look.info.items():
            if name.startswith("errorstat_"):
                counts[printable(name.removeprefix("errorstat_"))] += parse_fields(text)["count"]
        for code, count in counts.items():
            errors.add_metric([code], count)
        yield errors

    def _command_durations(self) -> Metric:
        """Return the latency histogram of each command, in microseconds."""
        family = HistogramMetricFamily(
            "redis_commands_latencies_usec", "Latency histogram per command.", labels=["cmd"]
        )
        durations, commands = self._extras.durations, self._look.status.commands
        for word, figures in zip(durations[::2], durations[1::2], strict=True):
            name = word.decode()
            _, calls, _, steps = figures
            buckets = [
                (str(step), count) for step, count in zip(steps[::2], steps[1::2], strict=True)
            ]
            microseconds = commands.get(name, {}).get("usec", 0)
            family.add_metric([name], [*buckets, ("+Inf", calls)], microseconds)
        return family

    def _events(self) -> Iterator[Metric]:
        number = self._look.number
        yield gauge("redis_slowlog_length", "Entries in the slow log.", number("slowlog_length"))
        yield gauge(
            "redis_slowlog_last_id", "ID of the latest slow log entry.", number("slowlog_last_id")
        )
        yield gauge(
            "redis_last_slow_execution_duration_seconds",
            "Duration of the latest slow log entry.",
            number("slowlog_last_duration_usec") / 1e6,
        )
        last = labelled(
            "latency_spike_last", "Unix time of the latest latency spike.", ["event_name"]
        )
        took = labelled(
            "latency_spike_duration_seconds",
            "Duration of the latest latency spike.",
            ["event_name"],
        )
        for name, second, milliseconds, *_ in self._extras.spikes:
            last.add_metric([name.decode()], second)
            took.add_metric([name.decode()], milliseconds / 1000)
        yield from (last, took)

    def _processes(self) -> Iterator[Metric]:
        status = self._look.status
        # Until a process has reported its stats, only its state and restart count appear.
        shards = [shard for shard in status.shards if is_known(shard)]
        for name, field, help_text in OF_SHARDS:
            family = family_of(f"shardis_shard_{name}", help_text, ["shard"])
            for shard in shards:
                family.add_metric([str(shard["index"])], shard[field])
            yield family
        unsynced = GaugeMetricFamily(
            "shardis_shard_unsynced_seconds",
            "Age of the oldest AOF write awaiting fsync.",
            labels=["shard"],
        )
        for shard in shards:
            unsynced.add_metric([str(shard["index"])], shard["unsynced_ms"] / 1000)
        yield unsynced
        up = GaugeMetricFamily(
            "shardis_process_up", "1 if the process is serving.", labels=["process", "state"]
        )
        restarts = CounterMetricFamily(
            "shardis_process_restarts", "Restarts per process.", labels=["process"]
        )
        cpu = CounterMetricFamily(
            "shardis_process_cpu_seconds", "CPU time per process.", labels=["process"]
        )
        for process in status.processes:
            name = name_of(process)
            up.add_metric([name, process["state"]], process["state"] in SERVING)
            restarts.add_metric([name], process.get("restarts", 0))
            if is_known(process):
                cpu.add_metric([name], process["cpu"])
        yield from (up, restarts, cpu)
        connections = GaugeMetricFamily(
            "shardis_worker_connections", "Client connections per worker.", labels=["worker"]
        )
        for worker in filter(is_known, status.workers):
            connections.add_metric([str(worker["index"])], worker["connections"])
        yield connections
        yield self._durations()

    def _durations(self) -> Metric:
        """Return each shard's execution time histogram, with power-of-two microsecond buckets."""
        family = HistogramMetricFamily(
            "shardis_shard_command_duration_seconds",
            "Command execution time per shard.",
            labels=["shard"],
        )
        for shard, histogram in zip(self._look.status.shards, self._look.histograms, strict=True):
            if not is_known(shard):
                continue
            buckets, total, seconds = [], 0, 0.0
            steps = [2.0**power for power in range(0, 24)]
            waiting = sorted(histogram.items(), reverse=True)
            for step in steps:
                while waiting and waiting[-1][0] <= step:
                    highest, calls = waiting.pop()
                    total += calls
                    seconds += calls * highest / 1e6
                buckets.append((f"{step / 1e6:g}", total))
            total += sum(calls for _, calls in waiting)
            seconds += sum(calls * highest / 1e6 for highest, calls in waiting)
            family.add_metric([str(shard["index"])], [*buckets, ("+Inf", total)], seconds)
        return family


def is_known(process: Process) -> bool:
    """Return whether the process has reported stats since it started."""
    return bool(process["rss"])


def name_of(process: Process) -> str:
    return process_name(process, separator="")


def gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, help_text, value=value)


def counter(name: str, help_text: str, value: float) -> Metric:
    """Return a counter, or a gauge if `name` lacks the _total suffix.

    prometheus_client would append _total to such a counter's name, which would then differ from the
    name that redis_exporter uses.
    """
    if not name.endswith("_total"):
        return GaugeMetricFamily(name, help_text, value=value)
    return CounterMetricFamily(name, help_text, value=value)


def labelled(name: str, help_text: str, labels: list[str]) -> Any:
    """Return an empty metric family with these labels, named `name` with the prefix redis_."""
    return family_of(f"redis_{name}", help_text, labels)


def family_of(name: str, help_text: str, labels: list[str]) -> Any:
    """Return a counter family if the name ends in _total, otherwise a gauge family."""
    kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
    return kind(name, help_text, labels=labels)


async def scrape(
    target: Target, credentials: Credentials | None, evidence: Evidence | None = None
) -> bytes:
    """Log in to the server, fetch its stats, and return them as Prometheus text.

    If the server cannot answer, the text reports redis_up 0. Raises Refusal if the server denies
    the login or INFO. With `credentials=None`, no password is sent.
    """
    began = time.monotonic()
    try:
        connection = await Connection.open(target, credentials or Credentials())
        try:
            text = await connection.call("INFO", *SECTIONS)
            look = InfoSample.of(text.decode("utf-8", "backslashreplace"))
            extras = await _extras(connection, in_cluster=look.info.get("cluster_enabled") == "1")
        finally:
            connection.close()
    except (OSError, ProtocolError, Refusal) as error:
        if isinstance(error, Refusal) and error.is_denial:
            raise
        return written(Down(public_text(error)))
    return written(Scrape(look, extras, time.monotonic() - began, evidence))


async def _extras(connection: Connection, *, in_cluster: bool) -> Extras:
    """Fetch the latency, config and cluster data that INFO lacks. Raises OSError."""
    questions: list[tuple[Sequence[Word], Any]] = [  # (command, value to use if it fails)
        (("LATENCY", "LATEST"), []),
        (("LATENCY", "HISTOGRAM"), []),
        (("CONFIG", "GET", *LIMITS), []),
    ]
    if in_cluster:
        questions.append((("CLUSTER", "INFO"), b""))
    replies = await connection.pipeline([words for words, _ in questions])
    spikes, durations, limits, *cluster = (
        otherwise if isinstance(reply, Refusal) else reply
        for reply, (_, otherwise) in zip(replies, questions, strict=True)
    )
    values = [value.decode() for value in limits]
    directives = dict(zip(values[::2], values[1::2], strict=True))
    state = parse_info(b"".join(cluster).decode())
    return Extras(spikes, durations, directives, state)


def written(collector: Collector) -> bytes:
    """Render a collector in the Prometheus text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(collector)
    return generate_latest(registry)
