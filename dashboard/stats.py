"""Parses an INFO sample, and derives the stats that the page shows."""

from __future__ import annotations

import re
import time
from array import array
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dashboard.connection import Polls
from protocol.slots import SLOTS
from shardctl.common.escaping import printable
from shardctl.common.status import (
    Process,
    Status,
    add_rates,
    busiest_commands,
    parse_fields,
    parse_info,
    status_from,
    with_prefix,
)
from shardctl.diagnosis.checks.shard_skew import is_uneven_on_purpose, skews

SECTIONS: Final = (
    *("server", "clients", "memory", "persistence", "stats", "replication", "cpu"),
    *("commandstats", "errorstats", "cluster", "keyspace"),
    *("shards", "workers", "router", "slots", "shardlatency", "search", "health"),
)
"""The INFO sections fetched for every sample."""
SLOT_LINE: Final = re.compile(r"slot_(\d+):keys=(\d+),memory=(\d+),ops_per_sec=([\d.]+)")
PERCENTILES: Final = "latency_percentiles_usec_"
COMMANDS_SHOWN: Final = 12
ERROR_CODES_SHOWN: Final = 2

Histogram = dict[float, int]
"""Call counts, keyed by the bucket's upper bound in microseconds."""


@dataclass(slots=True)
class InfoSample:
    """One parsed INFO reply. `at` is the Unix time of the sample."""

    info: dict[str, str]
    status: Status
    histograms: list[Histogram]  # by shard
    at: float = field(default_factory=time.time)
    # Bounds on how many of the dashboard's own commands this sample's commandstats include.
    # `finished` was read before INFO was sent, and `sent` after its reply arrived.
    polls: Polls = field(default_factory=Polls)

    @classmethod
    def of(cls, text: str) -> InfoSample:
        """Parse an INFO reply. Raises ProtocolError if it is not from a shardis server."""
        status = status_from(text)
        info = parse_info(text)
        histograms = [
            parse_histogram(info.get(f"shard{shard['index']}_latency_usec", ""))
            for shard in status.shards
        ]
        look = cls(info, status, histograms)
        if look.loaded_percent is not None:
            for shard in status.shards:
                if shard["state"] == "down" and shard["pid"]:
                    shard["state"] = "loading"
        return look

    def number(self, name: str) -> float:
        """Return a numeric INFO field, or 0 if it is missing."""
        try:
            return float(self.info.get(name, 0))
        except ValueError:
            return 0.0

    @property
    def loaded_percent(self) -> float | None:
        """Loading progress in percent, or None if no shard is loading."""
        return self.number("loading_loaded_perc") if self.number("loading_total_bytes") else None

    def since(self, earlier: InfoSample, name: str) -> float:
        """Return the increase of the INFO counter `name` since the sample `earlier`.

        If the counter has decreased, as after CONFIG RESETSTAT, return its current value.
        """
        now, before = self.number(name), earlier.number(name)
        return now - before if now >= before else now


def parse_histogram(text: str) -> Histogram:
    pairs = (pair.partition("=") for pair in text.split(",") if pair)
    return {float(highest): int(calls) for highest, _, calls in pairs}


def grown(now: Histogram, before: Histogram) -> Histogram:
    """Return the histogram `now` minus the histogram `before`.

    If the stats were reset in between, return `now` unchanged.
    """
    if sum(now.values()) < sum(before.values()):
        return now
    return {
        highest: calls - before.get(highest, 0)
        for highest, calls in now.items()
        if calls > before.get(highest, 0)
    }


def merged(histograms: Sequence[Histogram]) -> Histogram:
    """Return the sum of the histograms."""
    result: Histogram = {}
    for histogram in histograms:
        for highest, calls in histogram.items():
            result[highest] = result.get(highest, 0) + calls
    return result


def percentile(histogram: Histogram, percent: float) -> float | None:
    """Return a latency percentile in microseconds, or None if the histogram is empty."""
    left = percent / 100 * sum(histogram.values())
    for highest, calls in sorted(histogram.items()):
        left -= calls
        if left <= 0:
            return highest
    return None


def shown(
    look: InfoSample, before: InfoSample, window: InfoSample, percentiles: dict[str, str]
) -> dict[str, Any]:
    """Return the stats that the page displays for the INFO sample `look`.

    Rates are measured since `before`, the previous sample. Noisier stats, such as latency and the
    hit rate, are measured since `window`, an older sample. `percentiles` has the fields of the
    latest INFO latencystats.
    """
    status = look.status
    add_rates(status, before.status)
    # Pad with empty histograms for the shards that were added after `window` was taken.
    then: list[Histogram] = [*window.histograms, *({} for _ in look.histograms)]
    recent = [grown(now, old) for now, old in zip(look.histograms, then, strict=False)]
    seconds = max(look.at - before.at, 0.001)
    earlier = {shard["pid"]: shard for shard in before.status.shards}
    shards = [
        _process(shard)
        | _shard(shard)
        | _latency(histogram)
        | _removals(shard, earlier.get(shard["pid"]), seconds)
        for shard, histogram in zip(status.shards, recent, strict=True)
    ]
    own_calls = look.polls.sent - window.polls.finished
    hits, misses = look.since(window, "keyspace_hits"), look.since(window, "keyspace_misses")
    return {
        "time": look.at,
        "server": {
            "version": status.shardis_version,
            "redis": status.redis_version,
            "uptime": status.uptime_seconds,
            "port": int(look.number("tcp_port")),
            "cluster": look.info.get("cluster_enabled") == "1",
            "cluster_node": look.info.get("cluster_member") == "server",
            "loaded": look.loaded_percent,
        },
        "totals": {
            "ops": status.operations_per_second,
            **_latency(merged(recent)),
            "memory": status.used_memory,
            "memory_limit": status.maxmemory,
            "memory_resident": int(look.number("used_memory_rss")),
            "memory_machine": int(look.number("total_system_memory")),
            **_memory(look),
            "clients": status.clients,
            "clients_limit": int(look.number("maxclients")),
            "blocked": int(look.number("blocked_clients")),
            "errors": look.since(before, "total_error_replies") / seconds,
            "error_codes": _error_codes(look, window),
            "connections": look.since(before, "total_connections_received") / seconds,
            "received": look.since(before, "total_net_input_bytes") / seconds,
            "sent": look.since(before, "total_net_output_bytes") / seconds,
            "cpu": sum(one["cpu_percent"] or 0 for one in status.processes),
            "keys": status.keys,
            "hits": round(100 * hits / (hits + misses), 1) if hits + misses else None,
            "expired": look.since(before, "expired_keys") / seconds,
            "evicted": look.since(before, "evicted_keys") / seconds,
        },
        "saving": {
            "in_background": look.info.get("rdb_bgsave_in_progress") == "1",
            "last": int(look.number("rdb_last_save_time")),
            "has_saved": look.info.get("rdb_saved_since_start") == "1",
            "failed": look.info.get("rdb_last_bgsave_status") == "err",
            "changes": int(look.number("rdb_changes_since_last_save")),
            "log": look.info.get("aof_enabled") == "1",
        },
        "shards": shards,
        "shape": status.shape,
        "skew": {} if is_uneven_on_purpose(status) else skews(shards),
        "workers": [
            {**_process(worker), "clients": worker["connections"]} for worker in status.workers
        ],
        "router": _process(status.router),
        "replicator": status.replicator and _process(status.replicator),
        "commands": [
            _with_latency(one, percentiles)
            for one in busiest_commands(status, window.status, COMMANDS_SHOWN, own_calls)
        ],
        "owners": [[one["first"], one["last"], one["shard"]] for one in status.slots],
    }


def slot_columns(text: str) -> list[array[float]]:
    """Parse INFO slotstats into per-slot arrays of keys, bytes and ops per second. O(slots)"""
    columns = [array("f", bytes(4 * SLOTS)) for _ in range(3)]
    for slot, *figures in SLOT_LINE.findall(text):
        for column, figure in zip(columns, figures, strict=True):
            column[int(slot)] += float(figure)
    return columns


def _with_latency(command: dict[str, Any], info: dict[str, str]) -> dict[str, Any]:
    """Return a command's stats plus its percentiles from `info`, the INFO latencystats fields.

    If the server did not time the calls, add no percentiles, and set the time per call to None.
    """
    if not command["microseconds_per_call"]:
        return {**command, "microseconds_per_call": None}
    return {**command, **percentiles_of(info, command["command"])}


def percentiles_of(info: dict[str, str], command: str) -> dict[str, Any]:
    """Return a command's percentiles from INFO latencystats, keyed "p99" and so on."""
    text = info.get(PERCENTILES + command)
    return parse_fields(text) if text else {}


def _error_codes(look: InfoSample, window: InfoSample) -> list[str]:
    """Return the most frequent error codes since `window`."""
    now, before = (
        Counter(
            {x: parse_fields(y)["count"] for x, y in with_prefix(one.info, "errorstat_").items()}
        )
        for one in (look, window)
    )
    return [printable(code) for code, _ in (now - before).most_common(ERROR_CODES_SHOWN)]


def _memory(look: InfoSample) -> dict[str, Any]:
    """Return the memory pressure and the parts of the data. What does not apply is None."""
    info, has_cache = look.info, look.info.get("cache_databases")
    return {
        "memory_uncounted": int(look.number("mem_not_counted_for_evict")),
        "memory_cached": int(look.number("mem_cached")) if has_cache else None,
        "memory_protected": int(look.number("mem_protected")) if has_cache else None,
        "compressed_strings": int(look.number("compressed_strings")),
        "compressed_stored": int(look.number("compressed_strings_stored_bytes")),
        "compressed_plain": int(look.number("compressed_strings_plain_bytes")),
        "memory_free": int(look.number("mem_free")) if "mem_free" in info else None,
        "memory_pressure": info.get("mem_pressure"),
        "memory_held": {name: int(size) for name, size in with_prefix(info, "mem_held_").items()},
    }


def has_answered(process: Process) -> bool:
    """Return whether a process has reported its figures. If not, INFO has zeros for them."""
    return process["state"] in ("up", "leaving")


def _process(process: Process) -> dict[str, Any]:
    return {
        "index": process["index"],
        "state": process["state"],
        "pid": process["pid"],
        "cpu": process["cpu_percent"],
        "ops": process["ops_per_second"],
        "resident": process["rss"] if has_answered(process) else None,
        "restarts": process.get("restarts", 0),
    }


def _shard(shard: Process) -> dict[str, Any]:
    return {
        "has_answered": has_answered(shard),
        "memory": shard["used_memory"] if has_answered(shard) else None,
        "keys": shard["keys"],
        "slots": shard["slots"],
        "clients": shard["connections"],
        "blocked": shard["blocked"],
        "queued": shard["queued_bytes"],
        "unsynced": shard["unsynced_ms"],
        "saved": shard["saved_perc"],
    }


def _removals(shard: Process, before: Process | None, seconds: float) -> dict[str, float | None]:
    """Return a shard's evictions and expiries per second, or None where they are unknown."""
    rates: dict[str, float | None] = dict.fromkeys(("evicted", "expired"))
    if before is not None and has_answered(shard) and has_answered(before):
        for name in rates:
            increase = shard.get(name, 0) - before.get(name, 0)
            rates[name] = increase / seconds if increase >= 0 else None  # CONFIG RESETSTAT
    return rates


def _latency(histogram: Histogram) -> dict[str, float | None]:
    return {"p50": percentile(histogram, 50), "p99": percentile(histogram, 99)}
