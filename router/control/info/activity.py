"""Builds INFO's stats section, and the sections that count commands, errors and latencies."""

from __future__ import annotations

from collections import Counter

from protocol.commands import CommandTable, Place
from protocol.introspection.error_stats import OVERFLOW, log_overflow
from router.common.info import Fields
from router.common.paths import PATH_FIELDS
from router.config import Config
from router.control.durability.aof.rewriting import Rewriter
from router.control.durability.snapshots.saving import Saver
from router.control.info.figures import Figures
from router.control.stats.server_stats import ServerStats
from router.control.stats.stats import (
    average,
    largest,
    merged_commands,
    merged_errors,
    percentile,
    total,
)


def safe(text: str) -> str:
    """Replace the characters that are special in INFO with underscores."""
    return text.translate(str.maketrans("#:\n\r", "____"))


def general(figures: Figures, stats: ServerStats, saver: Saver, rewriter: Rewriter) -> Fields:
    shards, clients = figures.shards, figures.clients
    rates = stats.rates if figures.node is None else stats.rates_of(figures.node)
    cycle_us = round(rates["cycle_us"] / rates["cycles"]) if rates["cycles"] else 0
    above_limit_now_ms = total(shards, "above_limit_now_ms")
    tracking = [shard["tracking"] for shard in shards if shard and "tracking" in shard]
    own = own_denied = 0
    if figures.node is None:
        own_denied = stats.denials.figures["denied_command"]
        own = sum(calls for calls, *_ in stats.commands.values())
    # Every shard knows all subscriptions, so don't sum them.
    subscriptions = max(
        (shard.get("subscriptions", [0, 0, 0]) for shard in shards if shard), default=[0, 0, 0]
    )
    syncs, sync_rates = figures.replication.stats, stats.replication_rates
    command_us = sum(us for _, us, *_ in merged_commands(figures.processes).values())
    return [
        ("total_connections_received", total(clients, "total_connections")),
        ("total_commands_processed", total([*clients, *shards], "processed") + own),
        ("instantaneous_ops_per_sec", round(rates["commands"])),
        ("total_net_input_bytes", total(clients, "input_bytes") + syncs.input_bytes),
        ("total_net_output_bytes", total(clients, "output_bytes") + syncs.direct_bytes),
        ("total_net_repl_input_bytes", syncs.input_bytes),
        ("total_net_repl_output_bytes", syncs.output_bytes),
        ("instantaneous_input_kbps", f"{rates['input_bytes'] / 1024:.2f}"),
        ("instantaneous_output_kbps", f"{rates['output_bytes'] / 1024:.2f}"),
        ("instantaneous_input_repl_kbps", f"{sync_rates['input_bytes'] / 1024:.2f}"),
        ("instantaneous_output_repl_kbps", f"{sync_rates['output_bytes'] / 1024:.2f}"),
        ("rejected_connections", total(clients, "rejected_connections")),
        ("sync_full", syncs.full),
        ("sync_partial_ok", syncs.partial_ok),
        ("sync_partial_err", syncs.partial_err),
        ("expired_subkeys", total(shards, "expired_fields")),
        ("expired_keys", total(shards, "expired")),
        ("expired_stale_perc", f"{average(shards, 'expired_stale_percent'):.2f}"),
        ("expired_time_cap_reached_count", total(shards, "expired_time_cap_reached")),
        ("expire_cycle_cpu_milliseconds", total(shards, "expire_cycle_us") // 1000),
        ("evicted_keys", total(shards, "evicted")),
        ("evicted_clients", total(clients, "evicted_clients")),
        ("evicted_scripts", total(shards, "evicted_scripts")),
        ("stopped_scripts", stats.supervisor.plan.page.stopped_scripts),
        ("client_query_buffer_limit_disconnections", total(clients, "query_limit_disconnections")),
        (
            "client_output_buffer_limit_disconnections",
            total(clients, "output_limit_disconnections"),
        ),
        ("total_eviction_exceeded_time", total(shards, "above_limit_ms") + above_limit_now_ms),
        ("current_eviction_exceeded_time", above_limit_now_ms),
        ("keyspace_hits", total([*figures.workers, *shards], "hits")),
        ("keyspace_misses", total(shards, "misses")),
        ("pubsub_channels", subscriptions[0]),
        ("pubsub_patterns", subscriptions[1]),
        ("pubsubshard_channels", subscriptions[2]),
        ("latest_fork_usec", 0),
        # We don't fork, so count the forks that redis-server would have made.
        ("total_forks", saver.saves + rewriter.rewrites),
        ("migrate_cached_sockets", total(clients, "migrate_sockets")),
        ("slave_expires_tracked_keys", total(figures.shards, "local_expires")),
        ("active_defrag_hits", 0),
        ("active_defrag_misses", 0),
        ("active_defrag_key_hits", 0),
        ("active_defrag_key_misses", 0),
        ("total_active_defrag_time", 0),
        ("current_active_defrag_time", 0),
        ("tracking_total_keys", sum(keys for keys, *_ in tracking)),
        ("tracking_total_items", sum(items for _, items, *_ in tracking)),
        ("tracking_total_prefixes", max((prefixes for *_, prefixes, _ in tracking), default=0)),
        ("unexpected_error_replies", figures.replication.link.error_replies),
        ("total_error_replies", sum(merged_errors(figures.processes).values())),
        ("dump_payload_sanitizations", 0),
        ("total_reads_processed", total(clients, "reads")),
        ("total_writes_processed", total(clients, "writes")),
        ("io_threaded_reads_processed", 0),
        ("io_threaded_writes_processed", 0),
        ("reply_buffer_shrinks", 0),  # our buffers have no fixed part to resize
        ("reply_buffer_expands", 0),
        ("acl_access_denied_auth", total(clients, "denied_auth")),
        ("acl_access_denied_cmd", total(clients, "denied_command") + own_denied),
        ("acl_access_denied_key", total(clients, "denied_key")),
        ("acl_access_denied_channel", total(clients, "denied_channel")),
        ("acl_access_denied_tls_cert", total(clients, "denied_tls_cert")),
        # The event loops that serve clients: those of workers and of shards with a port.
        ("eventloop_cycles", total(clients, "cycles")),
        ("eventloop_duration_sum", total(clients, "cycle_us")),
        ("eventloop_duration_cmd_sum", command_us),
        ("instantaneous_eventloop_cycles_per_sec", round(rates["cycles"])),
        ("instantaneous_eventloop_duration_usec", cycle_us),
    ]


def commandstats(figures: Figures) -> Fields:
    return [
        (
            f"cmdstat_{safe(name)}",
            f"calls={calls},usec={usec},usec_per_call={usec / calls if calls else 0:.2f}"
            f",rejected_calls={rejected},failed_calls={failed}",
        )
        for name, (calls, usec, rejected, failed) in merged_commands(figures.processes).items()
        if calls or rejected or failed
    ]


def errorstats(figures: Figures, stats: ServerStats) -> Fields:
    counts = merged_errors(figures.processes)
    if OVERFLOW.decode() in counts:
        counts = {"ERRORSTATS_DISABLED": 1}
        codes = {code for one in figures.processes for code in (one or {}).get("errors", ())}
        if figures.node is None and OVERFLOW.decode() not in codes:  # no process has logged it
            stats.errors[OVERFLOW.decode()] = 0
            log_overflow(codes)
    return [(f"errorstat_{safe(code)}", f"count={count}") for code, count in counts.items()]


def latencystats(figures: Figures, config: Config) -> Fields:
    words = str(config["latency-tracking-info-percentiles"]).split()
    percents = [float(word) for word in words]
    fields: Fields = []
    for name, histogram in figures.histograms.items():
        text = ",".join(f"p{at:g}={percentile(histogram, at) / 1000:.3f}" for at in percents)
        fields.append((f"latency_percentiles_usec_{safe(name)}", text))
    return fields


def shardlatency(figures: Figures) -> Fields:
    """Return each shard's latency histogram: call counts by upper bound in microseconds."""
    fields: Fields = []
    for number, times in enumerate(figures.times, figures.node or 0):
        text = ",".join(f"{highest / 1000:g}={calls}" for highest, calls in times or ())
        fields.append((f"shard{number}_latency_usec", text))
    return fields


def commandlatency(figures: Figures, table: CommandTable) -> Fields:
    """Return the latency histogram of each data command, to two significant digits."""
    wait = max(filter(None, figures.queue_waits), default=0.0)
    fields: Fields = [("queue_wait_usec", round(wait * 1e6))]
    for name, histogram in figures.histograms.items():
        if name.upper() in table and table[name.upper()].place is not Place.ADMIN:
            steps: Counter[float] = Counter()
            for highest, calls in sorted(histogram.items()):
                steps[float(f"{highest / 1000:.2g}")] += calls
            text = ",".join(f"{highest:g}={calls}" for highest, calls in steps.items())
            fields.append((f"latency_histogram_usec_{safe(name)}", text))
    return fields


def batching(figures: Figures) -> Fields:
    return [
        ("cross_shard_commands", total(figures.workers, "cross_shard")),
        ("dependent_requests", total(figures.workers, "dependent")),
        ("batched_requests", total(figures.workers, "batched")),
        ("batches", total(figures.workers, "batches")),
        ("batch_usec", total(figures.workers, "batch_us")),
        ("link_messages", total(figures.processes, "link_messages")),
        ("link_reads", total(figures.processes, "link_reads")),
        *((name, total(figures.workers, name)) for name in PATH_FIELDS),
    ]


def slowlog(figures: Figures) -> Fields:
    """Return the slow log's gauges, for users who may not see its arguments."""
    number, _, microseconds, *_ = figures.slow[0] if figures.slow else (0, 0, 0)
    return [
        ("slowlog_length", len(figures.slow)),
        ("slowlog_last_id", number),
        ("slowlog_last_duration_usec", microseconds),
    ]


def debug(figures: Figures, stats: ServerStats) -> Fields:
    """Return the fields of INFO debug: event loop statistics for the server's developers."""
    # The router counts as one command per cycle, if it has run any.
    own = int(figures.node is None and bool(stats.commands))
    return [
        ("eventloop_duration_aof_sum", 0),  # AOF writes are part of the commands' time
        ("eventloop_duration_cron_sum", total([*figures.workers, *figures.shards], "cron_us")),
        ("eventloop_duration_max", largest(figures.clients, "cycle_us_max")),
        ("eventloop_cmd_per_cycle_max", max(own, largest(figures.shards, "commands_at_once"))),
    ]
