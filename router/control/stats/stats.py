"""Defines the stats that workers and shards report for INFO, and adds them up.

Counters run from the start of the process or the last CONFIG RESETSTAT. Gauges, such as memory use,
are current values. A missing field counts as 0.

Each event is counted in only one process, so that the stats can be summed:
- A command counts in the process that executed it: a shard, a worker (SESSION commands) or the
  router (ADMIN commands). A command that spans shards counts in the process that split it up.
- A rejected call (wrong arity, server state or ACL) counts in the process that refused it.
- An error counts under its first word, in the process that wrote the error reply.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple, TypedDict

from protocol.introspection.error_stats import CODES_MAX, OVERFLOW

CommandFigures = list[int]
"""One command's [calls, microseconds, rejected calls, failed calls].

Dicts of these are keyed by the command's full name in lower case, such as "config|get".
"""


class ProcessStats(TypedDict, total=False):
    """The stats common to workers and shards.

    `pid`, `rss` and the two CPU times come from `own_process_stats`.
    """

    pid: int
    rss: int
    cpu_user: float
    cpu_system: float
    busy_us: int  # main thread time outside of sleeping and busy-polling; never reset
    spin_us: int  # busy-polling, which is part of the CPU time; never reset
    link_messages: int  # messages sent between workers and shards, except for large values
    link_reads: int  # system calls to read such messages, including those that found nothing
    processed: int  # the number of commands executed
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
    cycle_us: int  # the total duration of those iterations
    cycle_us_max: int  # the duration of the longest iteration
    client_bytes: int  # memory of the client buffers
    evicted_clients: int  # disconnected because of maxmemory-clients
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
    processed: int  # commands run by the connections themselves; not in a shard's own count
    commands: dict[str, CommandFigures]
    errors: dict[str, int]


class ShardStats(ProcessStats, total=False):
    """The stats of one shard."""

    messages: int  # received from workers; never reset
    used_memory: int
    # For each non-empty database, by its number: the fields of `Database`, in order.
    databases: dict[int, list[int]]
    hits: int
    misses: int
    expired: int
    expired_fields: int
    local_expires: int  # keys that a writable replica expires itself
    expired_time_cap_reached: int
    evicted: int  # keys, for maxmemory
    above_limit_ms: int  # total length of the past periods above maxmemory
    above_limit_now_ms: int  # length of the current period above maxmemory
    expire_cycle_us: int
    cron_us: int  # periodic work
    commands_at_once: int  # the most commands executed between two polls for requests
    changes: int  # writes since the start
    persistence: dict[str, Any]  # from Saving.figures (shards/durability/saving)
    loading: dict[str, Any] | None  # from Loader.progress (shards/process/loader)
    tracking: tuple[int, int, int, int]  # CLIENT TRACKING: keys, items, prefixes, bytes
    # The numbers of channels, patterns and shard channels that have subscribers in any process.
    subscriptions: list[int]
    channel_bytes: int
    blocked_clients: int  # blocked on this shard
    blocking_keys: int  # keys with blocked clients
    blocking_keys_on_nokey: int  # keys whose deletion also unblocks a client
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
    stopped_indexes: list[bytes]  # their builds have run out of memory
    skipped_indexes: list[tuple[bytes, bytes]]  # name, reason
    cached_bytes: int  # the part of used_memory that may be evicted
    transit_bytes: int  # the part of used_memory for temporary copies and uncommitted changes
    uncounted_bytes: int  # the part of used_memory that is exempt from maxmemory
    compressed_strings: int
    compressed_stored_bytes: int  # the part of used_memory for their values
    compressed_plain_bytes: int  # the sum of their lengths
    startup_memory: int  # used_memory before the first key
    allocator_allocated: int  # all memory allocated by malloc
    allocator_active: int  # malloc's resident memory
    overhead_memory: int  # the part of used_memory for key tables and other bookkeeping
    table_bytes: int  # the part of overhead_memory for the keyspace's hash tables
    rehashing_bytes: int  # the part of table_bytes for old tables that are being rehashed
    rehashing_tables: int
    lazyfree_pending: int
    lazyfreed: int
    expired_stale_percent: float
    clients: ClientStats  # the clients of its own port, in cluster mode


class SurveyFigures(TypedDict):
    """A shard's reply to {"op": "survey"}: key statistics from sampling (shards/inspect/survey)."""

    seconds: float  # since sampling began
    looked_at: float  # the percentage of keys measured
    slots: bytes  # preformatted INFO lines, since there are many
    largest: list[tuple[int, int, bytes, int, bytes]]  # bytes, elements, type, database, key
    longest: list[tuple[int, int, bytes, int, bytes]]  # elements, bytes, type, database, key
    busiest: list[tuple[float, int, bytes]]  # operations per second, database, key


class WorkerStats(ProcessStats, ClientStats, total=False):
    """The stats of one worker. It also reports the PATH_FIELDS of router/common/paths.py."""

    cron_us: int  # periodic work
    hits: int  # keyspace hits of SCAN with TYPE: see protocol.scan_pages
    cross_shard: int  # commands that used several shards
    # The next three fields are estimated by sampling the requests that `dependent` counts. The
    # prefixes and samples also cover the other cross-shard EXECs.
    cross_keys: list[tuple[bytes, int]]  # the most frequent keys, as (key, requests)
    # The prefixes that all keys of a request share, as (prefix, colons in it, requests).
    cross_prefixes: list[tuple[bytes, int, int]]
    cross_samples: list[tuple[int, list[bytes]]]  # (requests that a sample stands for, its keys)
    dependent: int  # requests that could not be split by shard, and EXECs on contended keys
    batches: int
    batched: int  # the dependent requests that ran in a batch
    batch_us: int  # the time that batches spent waiting for and holding locks
    lua_bytes: int  # memory of its interpreters for cross-shard scripts
    blocked_clients: int  # blocked on keys of several shards
    held_clients: int  # clients whose replies are waiting for min-sync-replicas
    held_bytes: int
    held_replies: int  # delayed replies sent so far; a pipeline's replies can count as one
    held_us: int  # the total delay of those replies
    held_timeouts: int  # clients disconnected because of sync-replicas-timeout


Histogram = dict[int, int]
"""Call counts, keyed by each bucket's upper bound in nanoseconds."""


def merged_histograms(answers: Iterable[Any]) -> dict[str, Histogram]:
    """Merge the processes' latency histograms into one per command, sorted by name.

    Each of `answers` is one process's {command name: [(nanoseconds, count), ...]}, or None.
    """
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
    """Merge the shards' rankings of keys, highest first.

    `surveys` has (shard index, SurveyFigures or None) pairs. `measure` names the ranking:
    "largest", "longest" or "busiest". The shard index is appended to each entry.
    """
    entries = ((*entry, shard) for shard, one in surveys if one for entry in one[measure])
    return sorted(entries, reverse=True)


def total(answers: Iterable[Any], figure: str) -> int:
    """Sum the field `figure` over the processes' stats in `answers`, skipping any that are None."""
    found = 0
    for answer in answers:  # INFO calls this 100 times, and a generator would triple the cost
        if answer and figure in answer:
            found += answer[figure]
    return int(found)


def average(answers: Iterable[Any], figure: str) -> float:
    """Return the mean of the field `figure` over the stats that have it, or 0 if none do."""
    values = [float(answer[figure]) for answer in answers if answer and figure in answer]
    return sum(values) / len(values) if values else 0.0


def largest(answers: Iterable[Any], figure: str) -> int:
    """Return the maximum of the field `figure` over the processes' stats in `answers`."""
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
    """Sum the error counts of processes by error code.

    If there are too many distinct codes, return a single total under the key OVERFLOW.
    """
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
