"""INFO: the server's statistics, summed over its processes, in Redis's format.

Each section is a function of `Figures`, and SECTIONS gives their names and order. Fields that have
no meaning here are omitted, because a missing field is better than a wrong number.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import platform
import re
import resource
import struct
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote_from_bytes

from actors.ipc.live_counts import ROOM_FOR_DATABASES
from actors.system.container import memory_bytes
from actors.system.figures import process_figures, resident_bytes
from protocol.cluster_mode import is_cluster_node
from protocol.commands import F, Place, Request, Response, command
from protocol.error_stats import OVERFLOW, log_overflow
from protocol.modules import MODULES
from protocol.slots import active_groups
from protocol.transit import transit_budget
from protocol.version import REPORTED, SHARDIS_VERSION
from replication.report import replication_fields
from replication.status import Status
from router.common import listeners
from router.common.info import WITHOUT_STATS, Fields, chosen_sections, section_text
from router.control.commands.info_search import indexed_share, search_fields
from router.control.commands.latency import command_histograms
from router.control.stats.samples import Freshness
from router.control.stats.stats import (
    Histogram,
    SurveyFigures,
    average,
    largest,
    merged_commands,
    merged_databases,
    merged_errors,
    percentile,
    total,
)

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller
    from router.control.durability.aof.rewriting import Rewriter

DAY_SECONDS: Final = 86400
BUILD_ID: Final = hashlib.sha1(SHARDIS_VERSION.encode()).hexdigest()[:16]
SLOT_OF_LINE: Final = re.compile(rb"slot_(\d+)")


@dataclass(slots=True)
class Figures:
    """The input of all INFO sections, collected with one request to each process.

    The answers come from a `Ledger`, so a process that is down contributes only its past counters.
    """

    admin: Admin
    workers: list[Any]  # WorkerStats, or None if a worker has never answered
    shards: list[Any]  # ShardStats, or None
    histograms: dict[str, Histogram]  # by command; empty unless a TIMED section was asked for
    node: int | None = None  # on a shard's own port: report only that node
    times: list[list[tuple[int, int]] | None] = field(default_factory=list)  # for shardlatency
    surveys: list[SurveyFigures | None] = field(default_factory=list)  # for slotstats and topkeys
    replication: Status = field(default_factory=Status)
    replicator: list[Any] = field(default_factory=list)  # its WorkerStats, if there is one
    worker_answers: list[Any] = field(default_factory=list)  # without their predecessors' counts
    queue_waits: list[float | None] = field(default_factory=list)  # seconds, for commandlatency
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
        own = {"commands": self.admin.commands, "errors": self.admin.errors}
        return [*self.clients, *self.shards, own]

    @property
    def process_id(self) -> int:
        return os.getpid() if self.node is None else self.admin.supervisor.shards[self.node].pid

    @property
    def used_memory(self) -> int:
        """The total memory that the shards last reported."""
        return total(self.shards, "used_memory")


def human(size: int) -> str:
    """Format a size as in INFO's *_human fields."""
    if size < 1024:
        return f"{size}B"
    value = float(size)
    for unit in "KMGTP":
        value /= 1024
        if value < 1024 or unit == "P":
            return f"{value:.2f}{unit}"
    raise AssertionError("unreachable")


def safe(text: str) -> str:
    """Replace the characters that are special in INFO with underscores."""
    return text.translate(str.maketrans("#:\n\r", "____"))


def cpu_seconds(figure: dict[str, Any]) -> str:
    """Format the total CPU time of one process."""
    return f"{figure.get('cpu_user', 0.0) + figure.get('cpu_system', 0.0):.6f}"


def _health(admin: Admin) -> str:
    if admin.replication.damaged:
        return "damaged"
    return "stuck" if admin.supervisor.plan.health.fault else "ok"


def server(figures: Figures) -> Fields:
    admin = figures.admin
    config, now = admin.config, time.time()
    offset = None if figures.node is None else figures.admin.supervisor.plan.nodes[figures.node][3]
    own = listeners.of_node(config.values, offset)
    system = os.uname()
    uptime = int(now - admin.started)
    return [
        ("redis_version", REPORTED.text),
        ("redis_git_sha1", "00000000"),
        ("redis_git_dirty", 0),
        ("redis_build_id", BUILD_ID),
        (
            "redis_mode",
            "cluster"
            if figures.node is not None or is_cluster_node(figures.admin.config.values)
            else "standalone",
        ),
        ("shardis_version", SHARDIS_VERSION),
        ("shardis_health", _health(admin)),
        ("shardis_key_groups", active_groups().encode()),
        ("os", f"{system.sysname} {system.release} {system.machine}"),
        ("arch_bits", struct.calcsize("P") * 8),
        ("monotonic_clock", "X86 TSC" if system.machine == "x86_64" else "ARM CNTVCT"),
        ("multiplexing_api", "epoll"),
        ("atomicvar_api", "c11-builtin"),
        (
            "gcc_version",
            "".join(re.findall(r"GCC ([0-9.]+)", platform.python_compiler())) or "0.0.0",
        ),
        ("python_version", ".".join(map(str, sys.version_info[:3]))),
        ("process_id", figures.process_id),
        ("process_supervised", admin.supervised_by),
        ("run_id", admin.supervisor.plan.run_id),
        ("tcp_port", own["port"] or own["tls-port"]),
        ("server_time_usec", int(now * 1e6)),
        ("uptime_in_seconds", uptime),
        ("uptime_in_days", uptime // DAY_SECONDS),
        ("hz", config["hz"]),
        ("configured_hz", config["hz"]),
        ("lru_clock", int(now) & ((1 << 24) - 1)),
        ("executable", os.path.abspath(sys.argv[0])),
        ("config_file", config.file),
        ("io_threads_active", 0),
        *shutdown_progress(admin.shutdown.continuity.deadline),
        *((f"listener{index}", text) for index, text in enumerate(listeners.fields(own))),
    ]


def shutdown_progress(deadline: float | None) -> Fields:
    if deadline is None:
        return []
    return [("shutdown_in_milliseconds", max(int((deadline - time.monotonic()) * 1000), 0))]


def clients(figures: Figures) -> Fields:
    bus = figures.admin.bus
    connected = total(figures.clients, "connections")
    if figures.node is None:  # as in Redis, the primary counts and replicas do not
        status = figures.replication
        connected += (status.link.state == "connected") - len(status.replicas)
    relays: Fields = [
        ("relayed_clients", total(figures.workers, "relayed_clients")),
        ("clients_waiting_for_primary", total(figures.workers, "waiting_clients")),
    ]
    return [
        ("connected_clients", max(connected, 0)),
        ("cluster_connections", bus.status.connections if bus else 0),
        ("maxclients", figures.admin.config["maxclients"]),
        ("client_recent_max_input_buffer", largest(figures.clients, "query_buffer_bytes_max")),
        ("client_recent_max_output_buffer", largest(figures.clients, "output_buffer_bytes_max")),
        (
            "blocked_clients",
            total(figures.shards, "blocked_clients")
            + total(figures.workers, "blocked_clients")
            + total(figures.clients, "paused_clients")
            + figures.admin.shutdown.blocked_clients,
        ),
        ("tracking_clients", total(figures.clients, "tracking_clients")),
        ("pubsub_clients", total(figures.clients, "pubsub_clients")),
        ("watching_clients", total(figures.clients, "watching_clients")),
        ("clients_in_timeout_table", 0),
        ("total_watched_keys", total(figures.shards, "watched_keys")),
        ("total_blocking_keys", total(figures.shards, "blocking_keys")),
        ("total_blocking_keys_on_nokey", total(figures.shards, "blocking_keys_on_nokey")),
        *(relays if figures.admin.config["primary-port"] else ()),
        *(held_replies(figures) if figures.admin.config["min-sync-replicas"] else ()),
    ]


def held_replies(figures: Figures) -> Fields:
    board = figures.admin.supervisor.plan.health.confirmations
    return [
        ("held_clients", total(figures.workers, "held_clients")),
        ("held_bytes", total(figures.workers, "held_bytes")),
        ("total_held_replies", total(figures.workers, "held_replies")),
        ("total_held_usec", total(figures.workers, "held_us")),
        ("total_held_timeouts", total(figures.workers, "held_timeouts")),
        ("sync_replicas", board.replicas),
        ("sync_lease", int(board.has_lease)),
    ]


def memory(figures: Figures) -> Fields:
    admin = figures.admin
    used = figures.used_memory
    shard_resident = admin.resident.total(figures.shards)
    resident = admin.resident.total([*figures.workers, *figures.replicator]) + shard_resident
    allocated = total(figures.shards, "allocator_allocated")
    active = total(figures.shards, "allocator_active")
    startup = total(figures.shards, "startup_memory")
    overhead = total(figures.shards, "overhead_memory")
    peak = used  # no peak is tracked per node
    if figures.node is None:
        resident += admin.resident.total([process_figures()])
        peak = admin.peak_memory = max(admin.peak_memory, used)
    backlog, of_replicas = figures.replication.buffer_bytes(admin.config["repl-backlog-size"])
    pubsub = total(figures.shards, "channel_bytes") + total(figures.clients, "subscriber_bytes")
    installed = memory_bytes()
    limit = admin.config["maxmemory"]
    return [
        ("used_memory", used),
        ("used_memory_human", human(used)),
        ("used_memory_rss", resident),
        ("used_memory_rss_human", human(resident)),
        ("used_memory_peak", peak),
        ("used_memory_peak_human", human(peak)),
        ("used_memory_peak_perc", f"{used * 100 / peak if peak else 0:.2f}%"),
        ("used_memory_overhead", overhead),
        ("used_memory_startup", startup),
        ("used_memory_dataset", max(used - overhead, 0)),
        (
            "used_memory_dataset_perc",
            f"{max(used - overhead, 0) * 100 / max(used - startup, 1):.2f}%",
        ),
        ("allocator_allocated", allocated),
        ("allocator_active", active),
        ("allocator_resident", active),
        ("allocator_muzzy", 0),  # a page state of jemalloc
        ("total_system_memory", installed),
        ("total_system_memory_human", human(installed)),
        *script_memory(figures),
        ("maxmemory", limit),
        ("maxmemory_human", human(limit)),
        ("maxmemory_policy", admin.config["maxmemory-policy"]),
        ("allocator_frag_ratio", f"{active / max(allocated, 1):.2f}"),
        ("allocator_frag_bytes", active - allocated),
        ("allocator_rss_ratio", "1.00"),
        ("allocator_rss_bytes", 0),
        ("rss_overhead_ratio", f"{resident / max(shard_resident, 1):.2f}"),
        ("rss_overhead_bytes", resident - shard_resident),
        # Covers only the shards' allocators: interpreter memory would dominate on small servers.
        ("mem_fragmentation_ratio", f"{active / max(allocated, 1):.2f}"),
        ("mem_fragmentation_bytes", active - allocated),
        ("mem_not_counted_for_evict", total(figures.shards, "uncounted_bytes")),
        ("mem_replication_backlog", backlog),
        ("mem_total_replication_buffers", backlog + of_replicas),
        ("mem_clients_slaves", of_replicas),
        ("mem_clients_normal", total(figures.clients, "client_bytes")),
        ("mem_cluster_links", admin.bus.status.buffered_bytes if admin.bus else 0),
        ("mem_aof_buffer", 0),
        ("mem_allocator", "libc"),
        ("mem_overhead_db_hashtable_rehashing", total(figures.shards, "rehashing_bytes")),
        ("active_defrag_running", 0),
        ("lazyfree_pending_objects", total(figures.shards, "lazyfree_pending")),
        ("lazyfreed_objects", total(figures.shards, "lazyfreed")),
        ("mem_in_transit", total(figures.shards, "transit_bytes")),
        ("mem_transit_budget", transit_budget(admin.config.values)),
        ("mem_pubsub", pubsub),
    ]


def persistence(figures: Figures) -> Fields:
    saver, shards = figures.admin.saver, figures.admin.supervisor.joined_shards
    unloaded = figures.admin.rewriter.place.unloaded
    resync = figures.admin.resync
    loading = resync.is_active or any(not shard.ready for shard in shards)
    loading = loading or resync.refusals.is_starting or resync.refusals.awaits_indexes
    loads_async = resync.is_active and resync.serves_reads
    logs = [shard["log"] for shard in figures.shards if shard and "log" in shard]
    parts = [shard["persistence"] for shard in figures.shards if shard and "persistence" in shard]
    written, keys, copied, pending = (
        sum(part["saving"][at] for part in parts if part["saving"]) for at in range(4)
    )
    now = time.monotonic()
    return [
        ("loading", int(loading and not loads_async)),
        ("async_loading", int(loads_async)),
        # Snapshots do not fork, so these are the bytes copied on write by the shards.
        ("current_cow_peak", pending),
        ("current_cow_size", copied),
        ("current_cow_size_age", 0),
        ("current_fork_perc", f"{100 * written / keys if keys else 0:.2f}"),
        ("current_save_keys_processed", written),
        ("current_save_keys_total", keys),
        (
            "rdb_changes_since_last_save",
            saver.unsaved.from_stats(figures.shards) if figures.node is None else 0,
        ),
        ("rdb_bgsave_in_progress", int(saver.in_background or figures.replication.sends_snapshot)),
        ("rdb_last_save_time", int(saver.last_save)),
        ("rdb_last_bgsave_status", "err" if saver.failed else "ok"),
        ("rdb_last_bgsave_time_sec", saver.last_seconds),
        (
            "rdb_current_bgsave_time_sec",
            -1 if saver.started is None else int(now - saver.started),
        ),
        ("rdb_saves", saver.saves),
        ("rdb_saved_since_start", int(saver.has_saved)),
        ("rdb_last_cow_size", saver.copied_bytes),
        ("rdb_last_load_keys_expired", sum(part["expired"] for part in parts)),
        ("rdb_last_load_keys_loaded", sum(part["loaded"] for part in parts)),
        *append_only(figures.admin.rewriter, logs),
        ("module_fork_in_progress", 0),
        ("module_fork_last_cow_size", 0),
        *append_only_sizes(figures.admin.rewriter, logs),
        *([("shardis_merged_copy_status", "err")] if saver.copy.error else ()),
        *([("shardis_unloaded_data", unloaded)] if unloaded else ()),
        *(loading_progress(figures) if loading else ()),
    ]


def append_only(rewriter: Rewriter, logs: list[dict[str, Any]]) -> Fields:
    """Return the AOF status fields, combined over all shards."""
    failed = any(log["write_error"] for log in logs)
    return [
        ("aof_enabled", int(rewriter.is_on)),
        ("aof_rewrite_in_progress", int(rewriter.in_background)),
        ("aof_rewrite_scheduled", int(rewriter.scheduled)),
        ("aof_last_rewrite_time_sec", rewriter.last_seconds),
        (
            "aof_current_rewrite_time_sec",
            -1 if rewriter.started is None else int(time.monotonic() - rewriter.started),
        ),
        ("aof_last_bgrewrite_status", "err" if rewriter.failed else "ok"),
        ("aof_rewrites", rewriter.rewrites),
        ("aof_rewrites_consecutive_failures", rewriter.failures),
        ("aof_last_write_status", "err" if failed else "ok"),
        ("aof_last_cow_size", rewriter.copied_bytes),
    ]


def script_memory(figures: Figures) -> Fields:
    """Return the Lua fields. Memory is summed; scripts count once, as all shards have them."""
    shards = figures.shards
    eval_bytes = total([*figures.workers, *shards], "lua_bytes")
    function_bytes = total(shards, "function_lua_bytes")
    scripts, libraries = total(shards, "script_bytes"), total(shards, "library_bytes")
    return [
        ("used_memory_lua", eval_bytes),
        ("used_memory_vm_eval", eval_bytes),
        ("used_memory_lua_human", human(eval_bytes)),
        ("used_memory_scripts_eval", scripts),
        ("number_of_cached_scripts", largest(shards, "scripts")),
        ("number_of_functions", largest(shards, "functions")),
        ("number_of_libraries", largest(shards, "libraries")),
        ("used_memory_vm_functions", function_bytes),
        ("used_memory_vm_total", eval_bytes + function_bytes),
        ("used_memory_vm_total_human", human(eval_bytes + function_bytes)),
        ("used_memory_functions", libraries),
        ("used_memory_scripts", scripts + libraries),
        ("used_memory_scripts_human", human(scripts + libraries)),
    ]


def append_only_sizes(rewriter: Rewriter, logs: list[dict[str, Any]]) -> Fields:
    """Return the AOF size fields, which appear only while the AOF is on."""
    if not rewriter.is_on:
        return []
    return [
        ("aof_current_size", sum(log["current_size"] for log in logs)),
        ("aof_base_size", sum(log["base_size"] for log in logs)),
        ("aof_pending_rewrite", int(rewriter.scheduled)),
        ("aof_buffer_length", sum(log["buffer"] for log in logs)),
        ("aof_pending_bio_fsync", sum(log["syncing"] for log in logs)),
        ("aof_delayed_fsync", sum(log["delayed"] for log in logs)),
    ]


def loading_progress(figures: Figures) -> Fields:
    """Return the progress fields for the shards that are loading data."""
    parts = [shard["loading"] for shard in figures.shards if shard and shard.get("loading")]
    if not figures.admin.resync.refusals.is_starting:  # only restarted shards count
        parts = [part for part in parts if not part.get("is_done")]
    if figures.admin.resync.is_active or figures.admin.resync.refusals.awaits_indexes:
        parts = [figures.admin.resync.progress]
    started = min((part["started"] for part in parts), default=time.time())
    whole = sum(part["total_bytes"] for part in parts)
    loaded = sum(part["loaded_bytes"] for part in parts)
    elapsed = time.time() - started
    indexed = indexed_share(figures.shards)
    return [
        ("loading_start_time", int(started)),
        ("loading_total_bytes", whole),
        ("loading_rdb_used_mem", sum(part["used_memory"] for part in parts)),
        ("loading_loaded_bytes", loaded),
        ("loading_loaded_perc", f"{100 * loaded / whole if whole else 0:.2f}"),
        (
            "loading_eta_seconds",
            int(elapsed * (whole - loaded) / loaded) if loaded and whole else 1,
        ),
        *([] if indexed is None else [("loading_indexed_perc", f"{100 * indexed:.2f}")]),
    ]


def stats(figures: Figures) -> Fields:
    shards, rates = figures.shards, figures.admin.rates
    if figures.node is not None:
        rates = figures.admin.rates_of(figures.node)
    tracking = [shard["tracking"] for shard in shards if shard and "tracking" in shard]
    own = own_denied = 0
    if figures.node is None:
        own_denied = figures.admin.denials.figures["denied_command"]
        own = sum(calls for calls, *_ in figures.admin.commands.values())
    # Every shard knows all subscriptions, so don't sum them.
    subscriptions = max(
        (shard.get("subscriptions", [0, 0, 0]) for shard in shards if shard), default=[0, 0, 0]
    )
    syncs, sync_rates = figures.replication.stats, figures.admin.replication_rates
    command_us = sum(us for _, us, *_ in merged_commands(figures.processes).values())
    return [
        ("total_connections_received", total(figures.clients, "total_connections")),
        ("total_commands_processed", total([*figures.clients, *shards], "processed") + own),
        ("instantaneous_ops_per_sec", round(rates["commands"])),
        ("total_net_input_bytes", total(figures.clients, "input_bytes") + syncs.input_bytes),
        ("total_net_output_bytes", total(figures.clients, "output_bytes") + syncs.direct_bytes),
        ("total_net_repl_input_bytes", syncs.input_bytes),
        ("total_net_repl_output_bytes", syncs.output_bytes),
        ("instantaneous_input_kbps", f"{rates['input_bytes'] / 1024:.2f}"),
        ("instantaneous_output_kbps", f"{rates['output_bytes'] / 1024:.2f}"),
        ("instantaneous_input_repl_kbps", f"{sync_rates['input_bytes'] / 1024:.2f}"),
        ("instantaneous_output_repl_kbps", f"{sync_rates['output_bytes'] / 1024:.2f}"),
        ("rejected_connections", total(figures.clients, "rejected_connections")),
        ("sync_full", syncs.full),
        ("sync_partial_ok", syncs.partial_ok),
        ("sync_partial_err", syncs.partial_err),
        ("expired_subkeys", total(shards, "expired_fields")),
        ("expired_keys", total(shards, "expired")),
        ("expired_stale_perc", f"{average(shards, 'expired_stale_percent'):.2f}"),
        ("expired_time_cap_reached_count", total(shards, "expired_time_cap_reached")),
        ("expire_cycle_cpu_milliseconds", total(shards, "expire_cycle_us") // 1000),
        ("evicted_keys", total(shards, "evicted")),
        ("evicted_clients", total(figures.clients, "evicted_clients")),
        ("evicted_scripts", total(shards, "evicted_scripts")),
        *(
            (
                f"client_{kind}_buffer_limit_disconnections",
                total(figures.clients, f"{kind}_limit_disconnections"),
            )
            for kind in ("query", "output")
        ),
        (
            "total_eviction_exceeded_time",
            total(shards, "above_limit_ms") + total(shards, "above_limit_now_ms"),
        ),
        ("current_eviction_exceeded_time", total(shards, "above_limit_now_ms")),
        ("keyspace_hits", total([*figures.workers, *shards], "hits")),
        ("keyspace_misses", total(shards, "misses")),
        ("pubsub_channels", subscriptions[0]),
        ("pubsub_patterns", subscriptions[1]),
        ("pubsubshard_channels", subscriptions[2]),
        ("latest_fork_usec", 0),
        # We don't fork, so count the forks that redis-server would have made.
        ("total_forks", figures.admin.saver.saves + figures.admin.rewriter.rewrites),
        ("migrate_cached_sockets", total(figures.clients, "migrate_sockets")),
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
        ("total_reads_processed", total(figures.clients, "reads")),
        ("total_writes_processed", total(figures.clients, "writes")),
        ("io_threaded_reads_processed", 0),
        ("io_threaded_writes_processed", 0),
        ("reply_buffer_shrinks", 0),  # our buffers have no fixed part to resize
        ("reply_buffer_expands", 0),
        ("acl_access_denied_auth", total(figures.clients, "denied_auth")),
        ("acl_access_denied_cmd", total(figures.clients, "denied_command") + own_denied),
        ("acl_access_denied_key", total(figures.clients, "denied_key")),
        ("acl_access_denied_channel", total(figures.clients, "denied_channel")),
        ("acl_access_denied_tls_cert", total(figures.clients, "denied_tls_cert")),
        # The event loops that serve clients: those of workers and of shards with a port.
        ("eventloop_cycles", total(figures.clients, "cycles")),
        ("eventloop_duration_sum", total(figures.clients, "cycle_us")),
        ("eventloop_duration_cmd_sum", command_us),
        ("instantaneous_eventloop_cycles_per_sec", round(rates["cycles"])),
        (
            "instantaneous_eventloop_duration_usec",
            round(rates["cycle_us"] / rates["cycles"]) if rates["cycles"] else 0,
        ),
    ]


def replication(figures: Figures) -> Fields:
    admin = figures.admin
    state = admin.replication.describe(admin.failover.state)
    return replication_fields(state, figures.replication, admin.supervisor.plan.health)


def cpu(figures: Figures) -> Fields:
    own = resource.getrusage(resource.RUSAGE_SELF)
    processes = [
        answer for answer in (*figures.workers, *figures.replicator, *figures.shards) if answer
    ]
    system = sum(answer.get("cpu_system", 0.0) for answer in processes)
    user = sum(answer.get("cpu_user", 0.0) for answer in processes)
    if figures.node is None:
        system += own.ru_stime
        user += own.ru_utime
    # The CPU time of exited processes that the totals above do not include.
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    ledgers = figures.admin.worker_ledgers.stats, figures.admin.shard_ledgers.stats
    ended_system = ended.ru_stime - sum(ledger.past("cpu_system") for ledger in ledgers)
    ended_user = ended.ru_utime - sum(ledger.past("cpu_user") for ledger in ledgers)
    return [
        ("used_cpu_sys", f"{system:.6f}"),
        ("used_cpu_user", f"{user:.6f}"),
        ("used_cpu_sys_children", f"{max(ended_system, 0.0):.6f}"),
        ("used_cpu_user_children", f"{max(ended_user, 0.0):.6f}"),
        ("used_cpu_sys_main_thread", f"{own.ru_stime:.6f}"),
        ("used_cpu_user_main_thread", f"{own.ru_utime:.6f}"),
    ]


def modules(figures: Figures) -> Fields:
    rest = "api=1,filters=0,usedby=[],using=[],options=[]"
    return [("module", f"name={one.name},ver={one.version},{rest}") for one in MODULES]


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


def errorstats(figures: Figures) -> Fields:
    counts = merged_errors(figures.processes)
    if OVERFLOW.decode() in counts:
        counts = {"ERRORSTATS_DISABLED": 1}
        codes = {code for one in figures.processes for code in (one or {}).get("errors", ())}
        if figures.node is None and OVERFLOW.decode() not in codes:  # no process has logged it
            figures.admin.errors[OVERFLOW.decode()] = 0
            log_overflow(codes)
    return [(f"errorstat_{safe(code)}", f"count={count}") for code, count in counts.items()]


def latencystats(figures: Figures) -> Fields:
    words = str(figures.admin.config["latency-tracking-info-percentiles"]).split()
    percents = [float(word) for word in words]
    return [
        (
            f"latency_percentiles_usec_{safe(name)}",
            ",".join(
                f"p{percent:g}={percentile(histogram, percent) / 1000:.3f}" for percent in percents
            ),
        )
        for name, histogram in figures.histograms.items()
    ]


def cluster(figures: Figures) -> Fields:
    if (bus := figures.admin.bus) is not None:
        return [
            ("cluster_enabled", 1),
            ("cluster_member", "server"),
            ("cluster_down", int(not bus.view.ok)),
            ("cluster_bus_pid", bus.process.pid),
            ("cluster_bus_restarts", bus.process.restarts),
        ]
    return [("cluster_enabled", int(figures.admin.config["cluster-enabled"]))]


def keyspace(figures: Figures) -> Fields:
    return [
        (
            f"db{number}",
            f"keys={one.keys},expires={one.expiring},avg_ttl={one.average_ttl_ms}"
            + (f",subexpiry={one.field_ttl_hashes}" if REPORTED.has_74 else ""),
        )
        for number, one in merged_databases(figures.shards).items()
        if figures.node is None or number == 0  # a node has only database 0
    ]


def debug(figures: Figures) -> Fields:
    """INFO debug: event loop statistics for the server's developers."""
    # The router runs its commands one by one.
    own = int(figures.node is None and bool(figures.admin.commands))
    return [
        ("eventloop_duration_aof_sum", 0),  # AOF writes are part of the commands' time
        ("eventloop_duration_cron_sum", total([*figures.workers, *figures.shards], "cron_us")),
        ("eventloop_duration_max", largest(figures.clients, "cycle_us_max")),
        ("eventloop_cmd_per_cycle_max", max(own, largest(figures.shards, "commands_at_once"))),
    ]


def shards(figures: Figures) -> Fields:
    supervisor = figures.admin.supervisor
    owned: dict[int, int] = {}
    for first, last, shard in supervisor.plan.slots:
        owned[shard] = owned.get(shard, 0) + last - first + 1
    joined = supervisor.joined_shards
    children = joined if figures.node is None else [supervisor.shards[figures.node]]
    found = list(zip(children, figures.shards, strict=False))  # a resize may be in progress
    fields: Fields = [("shards", len(found) if figures.node is None else len(joined))]
    shape = figures.admin.reshaper.figures()
    fields += [(f"shape_{name}", _as_one_value(str(value))) for name, value in shape.items()]
    for child, answer in found:
        figure = answer or {}
        keys = sum(entry[0] for entry in figure.get("databases", {}).values())
        if figures.admin.config["databases"] <= ROOM_FOR_DATABASES:  # the answer may be older
            keys = supervisor.plan.status_board.counts.keys(child.index)
        saving = figure.get("persistence", {}).get("saving")
        fields.append(
            (
                f"shard{child.index}",
                f"state={child.state},pid={child.pid},epoch={child.epoch}"
                f",restarts={child.restarts},slots={owned.get(child.index, 0)},keys={keys}"
                f",used_memory={figure.get('used_memory', 0)},rss={figure.get('rss', 0)}"
                f",commands={figure.get('processed', 0)},cpu={cpu_seconds(figure)}"
                f",hits={figure.get('hits', 0)},misses={figure.get('misses', 0)}"
                f",expired={figure.get('expired', 0)},evicted={figure.get('evicted', 0)}"
                f",connections={figure.get('clients', {}).get('connections', 0)}"
                f",blocked={figure.get('blocked_clients', 0)}"
                f",queued_bytes={queued_bytes(figures.workers, child.index)}"
                f",unsynced_ms={figure.get('log', {}).get('unsynced_ms', 0)}"
                f",saved_perc={100 * saving[0] / max(saving[1], 1) if saving else 100:.2f}"
                f",spin={figure.get('spin_us', 0) / 1e6:.6f}",
            )
        )
    return fields


def queued_bytes(workers: list[Any], shard: int) -> int:
    """Return the bytes of unanswered commands that workers have sent or queued for a shard."""
    return sum(
        worker["links"][shard]["bytes_in_flight"]
        for worker in workers
        if worker and len(worker.get("links", ())) > shard
    )


def batching(figures: Figures) -> Fields:
    return [
        ("cross_shard_commands", total(figures.workers, "cross_shard")),
        ("dependent_requests", total(figures.workers, "dependent")),
        ("batched_requests", total(figures.workers, "batched")),
        ("batches", total(figures.workers, "batches")),
        ("batch_usec", total(figures.workers, "batch_us")),
        ("link_messages", total(figures.processes, "link_messages")),
        ("link_reads", total(figures.processes, "link_reads")),
    ]


def _key_list(keys: list[bytes]) -> str:
    """Separated by spaces, and without the characters that separate INFO's fields."""
    return " ".join(quote_from_bytes(key, ":/") for key in keys)


def crosskeys(figures: Figures) -> Fields:
    counts: Counter[bytes] = Counter()
    prefixes: Counter[tuple[bytes, int]] = Counter()
    samples: list[tuple[int, list[bytes]]] = []
    for worker in filter(None, figures.workers):
        counts.update(dict(worker.get("cross_keys", ())))
        for prefix, colons, requests in worker.get("cross_prefixes", ()):
            prefixes[prefix, colons] += requests
        samples += worker.get("cross_samples", ())
    stride = len(samples) // (CROSS_SAMPLES_MAX + 1) + 1
    return [
        *(
            (f"cross_key{number}", f"requests={count},key={escaped(key)}")
            for number, (key, count) in enumerate(counts.most_common(TOP_KEYS_MAX))
        ),
        *(
            (f"cross_prefix{number}", f"requests={count},colons={colons},prefix={escaped(prefix)}")
            for number, ((prefix, colons), count) in enumerate(prefixes.most_common(TOP_KEYS_MAX))
        ),
        *(
            (f"cross_sample{number}", f"requests={count * stride},keys={_key_list(keys)}")
            for number, (count, keys) in enumerate(samples[::stride])
        ),
    ]


def workers(figures: Figures) -> Fields:
    supervisor = figures.admin.supervisor
    children = supervisor.workers if figures.node is None else []
    found = list(zip(children, figures.workers, strict=False))
    fields: Fields = [("workers", len(found) if figures.node is None else len(supervisor.workers))]
    for child, answer in found:
        figure = answer or {}
        fields.append(
            (
                f"worker{child.index}",
                f"state={child.state},pid={child.pid},epoch={child.epoch}"
                f",restarts={child.restarts},connections={figure.get('connections', 0)}"
                f",tls_connections={figure.get('connections_by_kind', {}).get('tls', 0)}"
                f",unix_connections={figure.get('connections_by_kind', {}).get('unix', 0)}"
                f",failed_handshakes={figure.get('failed_handshakes', 0)}"
                f",rss={figure.get('rss', 0)},input_bytes={figure.get('input_bytes', 0)}"
                f",output_bytes={figure.get('output_bytes', 0)}"
                f",messages={sum(link['messages'] for link in figure.get('links', ()))}"
                f",commands={figure.get('processed', 0)},cpu={cpu_seconds(figure)}"
                f",spin={figure.get('spin_us', 0) / 1e6:.6f}",
            )
        )
    if (replicator := supervisor.replicator) is not None and figures.node is None:
        figure = next(iter(figures.replicator), None) or {}
        link = figures.replication.link
        fields.append(
            (
                "replicator",
                f"state={replicator.state},pid={replicator.pid},epoch={replicator.epoch}"
                f",restarts={replicator.restarts},rss={figure.get('rss', 0)}"
                f",rounds={link.rounds},dependent_rounds={link.dependent_rounds}"
                f",dropped_replicas={figures.replication.stats.limit_disconnections}"
                f",cpu={cpu_seconds(figure)}",
            )
        )
    return fields


def router(figures: Figures) -> Fields:
    own = resource.getrusage(resource.RUSAGE_SELF)
    figure = {"cpu_user": own.ru_utime, "cpu_system": own.ru_stime}
    commands = sum(calls for calls, *_ in figures.admin.commands.values())
    return [
        (
            "router",
            f"state=up,pid={os.getpid()},rss={resident_bytes(os.getpid())},commands={commands}"
            f",cpu={cpu_seconds(figure)}",
        )
    ]


def slots(figures: Figures) -> Fields:
    """Which shard owns which slots, one field for each range."""
    return [
        (f"slots_{first}-{last}", f"shard={shard}")
        for first, last, shard in figures.admin.supervisor.plan.slots
    ]


def shardlatency(figures: Figures) -> Fields:
    """Return each shard's latency histogram: call counts by upper bound in microseconds."""
    return [
        (
            f"shard{number}_latency_usec",
            ",".join(f"{highest / 1000:g}={calls}" for highest, calls in times or ()),
        )
        for number, times in enumerate(figures.times, figures.node or 0)
    ]


def commandlatency(figures: Figures) -> Fields:
    """Return the latency histogram of each data command, to two significant digits."""
    table = figures.admin.table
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


def slotstats(figures: Figures) -> str:
    """Return the size and traffic of each active slot, as reported by its current owner."""
    owners = figures.admin.moves.owners
    return "".join(
        lines_of(survey["slots"], shard, owners).decode()
        for shard, survey in enumerate(figures.surveys, figures.node or 0)
        if survey
    )


def lines_of(text: bytes, shard: int, owners: Sequence[int]) -> bytes:
    """Keep only the lines about slots that the shard owns. O(lines)

    A shard still has statistics for slots that have moved away.
    """
    owned = (owners[int(slot)] == shard for slot in SLOT_OF_LINE.findall(text))
    return b"".join(compress(text.splitlines(keepends=True), owned))


def topkeys(figures: Figures) -> Fields:
    """Return the largest and the busiest keys, ranked. The key is last in each line."""
    surveys = [(shard, one) for shard, one in enumerate(figures.surveys, figures.node or 0) if one]
    largest = sorted(
        ((*entry, shard) for shard, survey in surveys for entry in survey["largest"]), reverse=True
    )
    busiest = sorted(
        ((*entry, shard) for shard, survey in surveys for entry in survey["busiest"]), reverse=True
    )
    return [
        *(
            (
                f"largest_key{number}",
                f"memory={size},length={length},type={kind.decode()},db={database},shard={shard}"
                f",key={escaped(key)}",
            )
            for number, (size, length, kind, database, key, shard) in enumerate(
                largest[:TOP_KEYS_MAX]
            )
        ),
        *(
            (
                f"busiest_key{number}",
                f"ops_per_sec={rate:.1f},db={database},shard={shard},key={escaped(key)}",
            )
            for number, (rate, database, key, shard) in enumerate(busiest[:TOP_KEYS_MAX])
        ),
    ]


def escaped(key: bytes) -> str:
    """Escape a key for one line: backslashes and bytes outside printable ASCII become \\xHH."""
    return "".join(
        chr(byte) if 32 <= byte < 127 and byte != 92 else f"\\x{byte:02x}" for byte in key
    )


Section = Callable[[Figures], Fields | str]
"""A section returns its fields, or preformatted lines if it has very many."""
SECTIONS: Final[dict[str, Section]] = {
    "server": server,
    "clients": clients,
    "memory": memory,
    "persistence": persistence,
    "stats": stats,
    "replication": replication,
    "cpu": cpu,
    "modules": modules,
    "commandstats": commandstats,
    "errorstats": errorstats,
    "latencystats": latencystats,
    "cluster": cluster,
    "keyspace": keyspace,
    "shards": shards,
    "workers": workers,
    "router": router,
    "slots": slots,
    "search": lambda figures: search_fields(figures.shards),
    "debug": debug,
    "batching": batching,
    "crosskeys": crosskeys,
    "shardlatency": shardlatency,
    "commandlatency": commandlatency,
    "slotstats": slotstats,
    "topkeys": topkeys,
}
TIMED: Final = frozenset({"latencystats", "commandlatency"})
SURVEYED: Final = frozenset({"slotstats", "topkeys"})
NAMES_KEYS: Final = frozenset({"topkeys", "crosskeys"})
TOP_KEYS_MAX: Final = 20
CROSS_SAMPLES_MAX: Final = 256
KEY_NAMES_BY: Final = (b"SCAN", b"0")
"""INFO shows key names only to users who may run this command."""


@command(
    "INFO",
    arity=-1,
    flags=F.LOADING | F.STALE,
    place=Place.ADMIN,
    request=Request.ALL_SHARDS,
    response=Response.SPECIAL,
    tips=("nondeterministic_output",),
    acl=("dangerous",),
    group="server",
)
async def info(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return statistics about the server and its processes."""
    chosen = chosen_sections(args[1:])
    if chosen & NAMES_KEYS and not may_see_keys(admin, caller):
        chosen -= NAMES_KEYS
    figures = await collect(
        admin, chosen, Freshness(), drain=not caller.get("exec"), node=caller.get("node")
    )
    reply.verbatim(b"\r\n".join(render_sections(figures, chosen).values()), b"txt")


async def collect(
    admin: Admin, chosen: set[str], needed: Freshness, *, drain: bool, node: int | None = None
) -> Figures:
    """Query all processes concurrently, so that a busy one delays INFO only once."""
    if chosen <= WITHOUT_STATS:
        status = await admin.replication.status(drain=drain) if "replication" in chosen else None
        return Figures(admin, [], [], {}, node, replication=status or Status())
    status = await admin.replication.status(drain=drain)
    supervisor, samples = admin.supervisor, admin.samples
    worker_answers: list[Any] = []
    # The probes go first, or they would measure the requests below.
    waits = await admin.ask_workers({"op": "queue-wait"}) if "commandlatency" in chosen else []

    async def ask_workers() -> list[Any]:
        worker_answers.extend(await samples.collect("stats", supervisor.workers, needed))
        return worker_answers

    workers, shards, by_command, times, surveys, replicator = await asyncio.gather(
        admin.worker_ledgers.stats.complete(supervisor.workers, ask_workers()),
        admin.shard_ledgers.stats.complete(
            supervisor.shards, samples.collect("stats", supervisor.shards, needed)
        ),
        command_histograms(admin, needed) if chosen & TIMED else nothing(),
        shard_times(admin) if "shardlatency" in chosen else nothing(),
        admin.ask_shards({"op": "survey", "slots": True}) if chosen & SURVEYED else nothing(),
        admin.replicator_stats(needed),
    )
    histograms = dict(by_command)
    figures = Figures(
        admin, workers, shards, histograms, node, times, surveys, status, replicator, worker_answers
    )
    figures.queue_waits = waits
    return figures


async def nothing() -> list[Any]:
    """Return no answers, in place of a query that is not needed."""
    return []


async def shard_times(admin: Admin) -> list[Any]:
    """Return the latency histogram of each current shard."""
    shards = admin.supervisor.shards
    count = len(shards)
    asked = admin.ask_shards({"op": "histogram"})
    return (await admin.shard_ledgers.times.complete(shards, asked))[:count]


def may_see_keys(admin: Admin, caller: Caller) -> bool:
    """Whether INFO may show key names. Never in EXEC or a script, whose user may be unknown."""
    return not caller.get("exec") and admin.acl.permits(caller["user"], KEY_NAMES_BY)


def render_sections(figures: Figures, chosen: set[str]) -> dict[str, bytes]:
    """The text of each chosen section, in the order of the reply."""
    return {
        name: section_text(name, section(figures))
        for name, section in SECTIONS.items()
        if name in chosen
    }


def _as_one_value(text: str) -> str:
    """One line without "," and "=", at which INFO parsers split a value."""
    return " ".join(text.replace("=", " ").replace(", ", "; ").replace(",", "").split())
