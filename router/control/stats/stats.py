"""Defines and sums the replies of workers and shards to the {"op": "stats"} request.

    shard  -> ShardStats      worker -> WorkerStats

Counters run from the start of the process or the last {"op": "resetstat"}, whichever is later.
Gauges (keys, connections, memory) are current values. A missing field counts as 0.

So that nothing is counted twice:
- A command counts once, in the process that executed it (shard, worker for SESSION commands, router
  for ADMIN commands); a command split over shards counts where it was split.
- `rejected` counts where a command was refused before it ran (arity, state, ACL).
- `errors` counts by the first word of the error, in the process that wrote the error.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple, TypedDict

from protocol.error_stats import CODES_MAX, OVERFLOW

CommandFigures = list[int]
"""[calls, microseconds, rejected, failed calls], by full name in lower case ("config|get")."""


class ProcessStats(TypedDict, total=False):
    """The stats common to workers and shards. `own_process_stats` supplies the first four."""

    pid: int
    rss: int
    cpu_user: float
    cpu_system: float
    busy_us: int  # main thread time outside of sleeping and busy-polling; never reset
    spin_us: int  # busy-polling, which is part of the CPU time; never reset
    link_messages: int  # sent on main links
    link_reads: int  # system calls on them, including those that found nothing
    processed: int  # commands
    commands: dict[str, CommandFigures]
    errors: dict[str, int]


class ClientStats(TypedDict, total=False):
    """The client stats of one process: a worker, or a shard with its own port."""

    connections: int  # currently open
    connections_by_kind: dict[str, int]  # split into "tcp", "tls" and "unix"
    failed_handshakes: int
    total_connections: int
    rejected_connections: int
    input_bytes: int
    output_bytes: int
    reads: int  # system calls that returned data
    writes: int
    cycles: int  # event loop iterations
    cycle_us: int  # their total duration; the next field is the longest
    cycle_us_max: int
    client_bytes: int  # buffers of clients
    evicted_clients: int  # by maxmemory-clients
    migrate_sockets: int  # idle connections to targets of MIGRATE
    denied_auth: int  # failed attempts to authenticate
    denied_command: int  # denied by ACL rules
    denied_key: int
    denied_channel: int
    denied_tls_cert: int  # certificates that named no enabled user
    query_buffer_bytes_max: int  # the largest client buffer in the last few seconds
    output_buffer_bytes_max: int
    tracking_clients: int
    pubsub_clients: int
    subscriber_bytes: int
    watching_clients: int
    query_limit_disconnections: int
    output_limit_disconnections: int
    paused_clients: int  # clients waiting for a CLIENT PAUSE to end
    processed: int  # commands; a shard's own count excludes these
    commands: dict[str, CommandFigures]
    errors: dict[str, int]


class ShardStats(ProcessStats, total=False):
    """The stats of one shard."""

    messages: int  # received from workers; never reset
    used_memory: int
    # By database: keys, keys with a TTL, average TTL in ms, and the bytes of both tables.
    databases: dict[int, list[int]]
    hits: int
    misses: int
    expired: int
    expired_fields: int
    local_expires: int  # keys that a writable replica expires itself
    expired_time_cap_reached: int
    evicted: int  # keys, for maxmemory
    above_limit_ms: int  # time above maxmemory in the past; the next field is the current spell
    above_limit_now_ms: int
    expire_cycle_us: int
    cron_us: int  # periodic work
    commands_at_once: int  # the most executed between two polls of the links
    changes: int  # writes since the start
    persistence: dict[str, Any]  # from Saving.figures (shards/durability/saving)
    loading: dict[str, Any] | None  # from Loader.progress (shards/process/loader)
    tracking: tuple[int, int, int, int]  # keys, clients in their lists, prefixes, bytes
    # Channels, patterns and shard channels that have subscribers, wherever those are.
    subscriptions: list[int]
    channel_bytes: int
    blocked_clients: int  # blocked on this shard
    blocking_keys: int  # keys with blocked clients
    blocking_keys_on_nokey: int  # those whose deletion also unblocks a client
    lua_bytes: int  # memory of the EVAL interpreter
    scripts: int
    evicted_scripts: int
    script_bytes: int  # script sources and their metadata
    function_lua_bytes: int  # memory of the interpreter for functions
    functions: int
    libraries: int
    library_bytes: int
    search_bytes: int
    indexes: list[tuple[bytes, int, int, int, float]]  # name, documents, bytes, failures, progress
    skipped_indexes: list[tuple[bytes, bytes]]  # name, reason
    transit_bytes: int  # of used_memory: copies and uncommitted changes
    uncounted_bytes: int  # of used_memory: exempt from maxmemory
    startup_memory: int  # used_memory before the first key
    allocator_allocated: int  # all memory allocated by malloc
    allocator_active: int  # malloc's resident memory
    overhead_memory: int  # of used_memory: everything but the entries
    table_bytes: int  # of overhead_memory: the keyspace's hash tables
    rehashing_bytes: int  # of table_bytes: old tables that are being rehashed
    rehashing_tables: int
    lazyfree_pending: int
    lazyfreed: int
    expired_stale_percent: float
    clients: ClientStats  # the clients of its own port, in cluster mode


class SurveyFigures(TypedDict):
    """A shard's answer to {"op": "survey"}: sampled estimates (shards/inspect/survey)."""

    seconds: float  # since sampling began
    looked_at: float  # the percentage of keys measured
    slots: bytes  # preformatted INFO lines, since there are many
    largest: list[tuple[int, int, bytes, int, bytes]]  # bytes, elements, type, database, key
    longest: list[tuple[int, int, bytes, int, bytes]]  # elements, bytes, type, database, key
    busiest: list[tuple[float, int, bytes]]  # operations per second, database, key


class WorkerStats(ProcessStats, ClientStats, total=False):
    """The stats of one worker."""

    cron_us: int  # periodic work
    hits: int  # keyspace hits of SCAN with TYPE: see protocol.scan_pages
    cross_shard: int  # commands
    cross_keys: list[tuple[bytes, int]]  # the most frequent keys of `dependent`, with estimates
    cross_prefixes: list[tuple[bytes, int, int]]  # that their keys share: colons, requests
    cross_samples: list[tuple[int, list[bytes]]]  # the requests that each represents, and its keys
    dependent: int  # cross-shard requests that the native coordinator did not handle
    batches: int
    batched: int  # requests answered by a batch
    batch_us: int  # from each batch's lock request to its release
    lua_bytes: int  # memory of its interpreters for cross-shard scripts
    blocked_clients: int  # blocked on keys of several shards
    held_clients: int  # by min-sync-replicas
    held_bytes: int
    held_replies: int  # released so far; those of a pipeline can count as one
    held_us: int  # their total wait
    held_timeouts: int  # clients that were disconnected


Histogram = dict[int, int]
"""Call counts, keyed by each bucket's upper bound in nanoseconds."""


def merged_histograms(answers: Iterable[Any]) -> dict[str, Histogram]:
    """Sum the per-command latency histograms of processes, sorted by command name."""
    merged: dict[str, Histogram] = {}
    for answer in answers:
        for name, pairs in (answer or {}).items():
            histogram = merged.setdefault(name, {})
            for nanoseconds, count in pairs:
                histogram[nanoseconds] = histogram.get(nanoseconds, 0) + count
    return dict(sorted(merged.items()))


def percentile(histogram: Histogram, percent: float) -> int:
    """Return a percentile of a histogram, in nanoseconds. O(N log N)"""
    left = max(1, int(percent / 100 * sum(histogram.values()) + 0.5))
    for nanoseconds, count in sorted(histogram.items()):
        left -= count
        if left <= 0:
            return nanoseconds
    return 0


def ranked(surveys: Iterable[tuple[int, Any]], measure: str) -> list[tuple[Any, ...]]:
    """Merge one list of each (shard, SurveyFigures), highest first. Entries end in their shard."""
    entries = ((*entry, shard) for shard, one in surveys if one for entry in one[measure])
    return sorted(entries, reverse=True)


def total(answers: Iterable[Any], figure: str) -> int:
    """Sum one stat over processes. A process without an answer counts as 0."""
    return sum(int(answer.get(figure, 0)) for answer in answers if answer)


def average(answers: Iterable[Any], figure: str) -> float:
    """Return the mean of one stat over the processes that report it, or 0 if none do."""
    values = [float(answer[figure]) for answer in answers if answer and figure in answer]
    return sum(values) / len(values) if values else 0.0


def largest(answers: Iterable[Any], figure: str) -> int:
    """Return the maximum of one stat over processes."""
    return max((int(answer.get(figure, 0)) for answer in answers if answer), default=0)


def merged_commands(answers: Iterable[Any]) -> dict[str, CommandFigures]:
    """Sum the command stats of processes, sorted by command name."""
    merged: dict[str, CommandFigures] = {}
    for answer in answers:
        for name, figures in (answer or {}).get("commands", {}).items():
            known = merged.setdefault(name, [0, 0, 0, 0])
            for index, figure in enumerate(figures[:4]):
                known[index] += figure
    return dict(sorted(merged.items()))


def merged_errors(answers: Iterable[Any]) -> dict[str, int]:
    """Sum the error counts of processes by code, or under OVERFLOW if there are too many."""
    merged: dict[str, int] = {}
    for answer in answers:
        for code, count in (answer or {}).get("errors", {}).items():
            merged[code] = merged.get(code, 0) + count
    if len(merged) > CODES_MAX or OVERFLOW.decode() in merged:
        return {OVERFLOW.decode(): sum(merged.values())}
    return dict(sorted(merged.items()))


class Database(NamedTuple):
    """The stats of one database."""

    keys: int
    expiring: int  # keys with a TTL
    average_ttl_ms: int
    table_bytes: int
    expiring_table_bytes: int
    field_ttl_hashes: int = 0


def merged_databases(answers: Iterable[Any]) -> dict[int, Database]:
    """Sum the stats of each non-empty database over the shards, keyed by its number.

    Average TTLs are weighted by the number of keys with a TTL.
    """
    sums: dict[int, list[int]] = {}
    for answer in answers:
        for number, figures in (answer or {}).get("databases", {}).items():
            keys, expiring, average_ms, *tables = figures
            added = [keys, expiring, expiring * average_ms, *tables]
            known = sums.get(number, [0] * len(added))
            sums[number] = [sum(pair) for pair in zip(known, added, strict=True)]
    return {
        number: Database(keys, expiring, weighted // expiring if expiring else 0, *tables)
        for number, (keys, expiring, weighted, *tables) in sorted(sums.items())
        if keys
    }
