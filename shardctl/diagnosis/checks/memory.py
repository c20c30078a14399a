"""Checks whether memory is running out, and who holds it."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, cast

from actors.system.footprint import advised_for, maxmemory_advice
from shardctl.common.render import human, number
from shardctl.common.status import parse_keyspace
from shardctl.diagnosis.checks.model import Finding, Level, Limits, advice, check, note, risk, wrong
from shardctl.diagnosis.checks.pressure import data_remedy
from shardctl.diagnosis.checks.reading import Reading, Source

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

NEARLY_FULL: Final = 0.9
MAXMEMORY_PERCENT: Final = Limits(80, 95)
REPLICA_PERCENT: Final = Limits(110, math.inf)
RESIDENT_PERCENT: Final = Limits(80, 90)
FRAGMENTATION: Final = Limits(1.5, 2)
FRAGMENTED_BYTES_MIN: Final = 100 << 20
WASTED_BYTES_MIN: Final = 256 << 20
"""Below the first size, the fragmentation ratio is meaningless. Below the second, it is no risk."""
MISS_PERCENT: Final = Limits(50, math.inf)
THRASHING_PER_MINUTE_MIN: Final = 60
"""With fewer evictions or misses than this, the share of misses says nothing about the size."""
MISSES_PER_EVICTION_MAX: Final = 2
RESTART: Final = (
    "Shards defragment in the background, but not inside large collections. If it stays, run "
    "'shardctl restart shards', which keeps the data but pauses each shard while it reloads."
)
HOLDERS: Final = {
    "used_memory": ("data", ""),
    "mem_clients_normal": ("client buffers", "See 'shardctl clients --sort memory'."),
    "mem_total_replication_buffers": (
        "replication buffers",
        "Look for a slow replica in 'shardctl status', or lower repl-backlog-size.",
    ),
    "mem_fragmentation_bytes": ("fragmentation", RESTART),
    "mem_pubsub": ("subscriptions", "See CLIENT LIST TYPE pubsub."),
    "used_memory_vm_total": ("scripts", "Run SCRIPT FLUSH."),
}
"""By INFO field: what it measures, and the remedy if that is the largest part."""
HOLDER_SHARE_MIN: Final = 0.2


def _unevictable(reading: Reading) -> tuple[int, str]:
    """Return the bytes that no eviction can free, as far as INFO tells, and what they are."""
    used, caches = reading.status.used_memory, reading.cache_databases
    if reading.policy == "noeviction":
        return used, "Memory use"
    is_volatile, databases = reading.policy.startswith("volatile"), parse_keyspace(reading.info)
    has_ttls = any(one["expires"] for at, one in databases.items() if not caches or at in caches)
    if is_volatile and not has_ttls:
        subject = f"{reading.policy} has nothing to evict, and memory use"
        return used, "Data that must stay" if caches else subject
    if not (caches or is_volatile):
        return 0, ""
    return reading.count("mem_protected"), "Data that must stay" if caches else "Data without a TTL"


def _more_room(reading: Reading) -> str:
    if reading.count("maxmemory_auto"):
        return "Raise the memory limit, which maxmemory-auto follows"
    return "Raise maxmemory"


def _less_data(reading: Reading) -> str:
    is_volatile = reading.policy.startswith("volatile")
    if reading.cache_databases:
        inside = ", and give the keys inside them a TTL" * is_volatile
        return f"delete or expire keys outside the cache-databases{inside}"
    if is_volatile:
        return "use an allkeys-* policy: the volatile-* policies only evict keys with a TTL"
    return "set TTLs, or let a cache be evicted with cache-databases or maxmemory-policy"


@check("memory", limits=MAXMEMORY_PERCENT)
def memory(reading: Reading) -> Iterator[Finding]:
    """Percentage of `maxmemory` that cannot be evicted; or eviction does not keep the limit"""
    used, limit = reading.status.used_memory, reading.status.maxmemory
    if not limit:
        return
    fixed, subject = _unevictable(reading)
    remedy = (
        f"{_more_room(reading)}, or {_less_data(reading)}. 'shardctl bigkeys' lists the largest "
        "keys and prefixes."
    )
    if (percent := 100 * fixed / limit) >= MAXMEMORY_PERCENT.warning:
        found = wrong if fixed >= limit else risk if fixed > limit * NEARLY_FULL else note
        yield found(
            f"{subject} is {human(fixed)} of {human(limit)} (maxmemory). Writes are rejected at "
            "the limit.",
            remedy,
            MAXMEMORY_PERCENT.level(percent),
        )
    elif used >= limit * NEARLY_FULL and "errorstat_OOM" in reading.info:
        if reading.status.replication.link or reading.count("mem_refusing_writes"):
            return  # `undersized` and `pressure` explain these
        if used >= limit / NEARLY_FULL or reading.increase("errorstat_OOM", "count"):
            yield wrong(
                f"Writes are rejected: memory use is {human(used)} of {human(limit)} (maxmemory), "
                f"and {reading.policy} finds nothing to evict.",
                remedy,
            )


@check("undersized", limits=REPLICA_PERCENT)
def undersized(reading: Reading) -> Iterator[Finding]:
    """A replica's data as a percentage of its own `maxmemory`"""
    status = reading.status
    data = status.used_memory - reading.count("mem_not_counted_for_evict")
    is_over = status.maxmemory and 100 * data >= REPLICA_PERCENT.warning * status.maxmemory
    if status.replication.link and is_over:
        refuses = _unevictable(reading)[0] >= status.maxmemory
        yield risk(
            f"This replica holds {human(data)} of its primary's data, but its maxmemory is "
            f"{human(status.maxmemory)}. After a failover it would "
            f"{'reject writes' if refuses else 'evict the difference'}.",
            f"{_more_room(reading)}, to match the primary.",
        )


@check("buffers")
def buffers(reading: Reading) -> Iterator[Finding]:
    """Client buffers take 64 MB, or a tenth of the memory; or clients were evicted"""
    if reading.has_large_buffers:
        what = f"Client buffers take {human(reading.count('mem_clients_normal'))}."
        remedy = "See 'shardctl clients --sort memory'. maxmemory-clients limits them."
        if reading.has(Source.CLIENTS) and (client := reading.largest_client):
            fields = (f"{x}={client[x]}" for x in ("id", "addr", "name", "cmd") if client.get(x))
            what += f" The largest, {human(int(client['tot-mem']))}, belongs to {' '.join(fields)}."
            remedy = f"If it has stopped reading, run CLIENT KILL ID {client['id']}. {remedy}"
        yield risk(what, remedy)
    if count := reading.count("evicted_clients"):
        yield note(
            f"Clients were disconnected to free their buffers (evicted_clients: {number(count)}).",
            "To see which, search the server log for 'Evicting client'.",
            Level.ADVICE,  # `refused` has the recent ones
        )


def _sizing(reading: Reading) -> ConfigValues:
    """Return the settings that the advice depends on. Most are in INFO, as CONFIG may be denied."""
    status = reading.status
    sizing = {
        **reading.settings,
        "io-workers": len(status.workers),
        "shards": len(status.shards),
        "maxmemory-policy": reading.info.get("maxmemory_policy", ""),
        "appendonly": bool(reading.count("aof_enabled")),
        "repl-backlog-size": reading.count("repl_backlog_size"),
        # Under maxmemory-auto, a replica takes the size that it needs as a primary.
        "replicaof": not reading.count("maxmemory_auto") and status.replication.link,
        "sentinel-group": "sentinel_state" in reading.info,
    }
    return cast("ConfigValues", sizing)


def _when_full(reading: Reading) -> str:
    if "mem_pressure" in reading.info:
        return (
            "If memory runs out, clients are dropped and writes get OOM. Without a container "
            "limit or memory-limit, or with memory-protection off, the kernel kills a process."
        )
    return "The kernel kills a process if memory runs out."


@check("machine", limits=RESIDENT_PERCENT)
def machine(reading: Reading) -> Iterator[Finding]:
    """RSS as a percentage of system memory. With the advised `maxmemory`, only from 90"""
    percent = reading.percent("used_memory_rss", "total_system_memory")
    if percent < RESIDENT_PERCENT.warning or reading.count("mem_limit_unenforced"):
        return
    resident, largest = reading.count("used_memory_rss"), max(HOLDERS, key=reading.count)
    advised = advised_for(reading.count("total_system_memory"), _sizing(reading))
    status = reading.status
    is_bounded = 0 < status.maxmemory <= advised and status.used_memory * NEARLY_FULL <= advised
    # RSS includes the program's file pages, which are a tenth of a small container.
    taken = min(percent, 100 - reading.percent("mem_free", "total_system_memory"))
    if largest == "used_memory" and is_bounded and taken < RESIDENT_PERCENT.critical:
        return  # the advice lets a full server take this much
    label, remedy = HOLDERS[largest]
    if reading.count(largest) < resident * HOLDER_SHARE_MIN:
        remedy = "Provide more memory. 'shardctl status' shows what each process takes."
    yield note(
        f"RSS is {human(resident)}, {percent:.0f}% of the available memory, with "
        f"{human(reading.count(largest))} of {label}.",
        f"{remedy or data_remedy(reading)} {_when_full(reading)}",
        RESIDENT_PERCENT.level(percent),
    )


@check("unlimited")
def unlimited(reading: Reading) -> Iterator[Finding]:
    """The dataset is large for its machine, and `maxmemory` is not set"""
    used, limit = reading.status.used_memory, reading.status.maxmemory
    there, settings = reading.count("total_system_memory"), _sizing(reading)
    if there and not limit and used > (advised := advised_for(there, settings)) / 2:
        remedy = maxmemory_advice(there, settings)
        if advised and (fixed := _unevictable(reading)[0]) > advised * NEARLY_FULL:
            remedy = (
                f"Provide more memory or delete keys first: only {human(advised)} of maxmemory "
                f"would be safe, but {human(fixed)} cannot be evicted, so writes would be rejected."
            )
        elif advised and "maxmemory_auto" in reading.info:
            remedy += " Or let the server choose, with 'maxmemory-auto yes'."
        yield advice(
            f"The dataset uses {human(used)} of {human(there)} available, and maxmemory is not "
            "set.",
            f"{_when_full(reading)} {remedy}",
        )


@check("fragmentation", limits=FRAGMENTATION)
def fragmentation(reading: Reading) -> Iterator[Finding]:
    """`mem_fragmentation_ratio`, once at least 100 MB is wasted"""
    ratio = float(reading.info.get("mem_fragmentation_ratio") or 1)
    wasted = reading.count("mem_fragmentation_bytes")
    if ratio >= FRAGMENTATION.warning and wasted >= FRAGMENTED_BYTES_MIN:
        yield (risk if wasted > WASTED_BYTES_MIN else note)(
            f"Memory is fragmented: resident memory is {ratio:.1f} times the dataset size.",
            RESTART,
            FRAGMENTATION.level(ratio),
        )


@check("evictions", limits=MISS_PERCENT)
def evictions(reading: Reading) -> Iterator[Finding]:
    """Percentage of lookups that miss, while keys are evicted"""
    if reading.per_minute(evicted := reading.increase("evicted_keys")) < THRASHING_PER_MINUTE_MIN:
        return
    hits, misses = reading.increase("keyspace_hits"), reading.increase("keyspace_misses")
    # A cache's miss is refilled, and evicts a key. Others come from polling a queue or a lock.
    misses = min(misses, int(evicted * MISSES_PER_EVICTION_MAX))
    percent = 100 * misses / max(hits + misses, 1)
    if reading.per_minute(misses) >= THRASHING_PER_MINUTE_MIN and percent >= MISS_PERCENT.warning:
        has_density = "eviction_policy" in reading.info and "density" not in reading.policy
        is_shared = bool(reading.cache_databases)  # the counters include the other databases
        yield note(
            f"The cache may be too small: {percent:.0f}% of the lookups missed {reading.window}, "
            f"and {number(evicted)} keys were evicted.",
            f"{_more_room(reading)}{', or try the policy allkeys-density' * has_density}. "
            "'shardctl bigkeys' sums the data by prefix.",
            Level.ADVICE if is_shared else Level.WARNING,
        )


CHECKS: Final = (memory, undersized, buffers, machine, unlimited, fragmentation, evictions)
