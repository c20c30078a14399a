"""Checks whether memory is running out, and who holds it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from actors.system.footprint import advised_maxmemory, maxmemory_advice, replication_bytes
from shardctl.common.render import human, number
from shardctl.diagnosis.checks.model import Finding, Level, Limits, advice, check, note, risk, wrong
from shardctl.diagnosis.checks.reading import Reading

NEARLY_FULL: Final = 0.9
MAXMEMORY_PERCENT: Final = Limits(80, 95)
RESIDENT_PERCENT: Final = Limits(80, 90)
FRAGMENTATION: Final = Limits(1.5, 2)
FRAGMENTED_BYTES_MIN: Final = 100 << 20
WASTED_BYTES_MIN: Final = 256 << 20
"""Below the first size, the fragmentation ratio is meaningless. Below the second, it is no risk."""
EVICTIONS_PER_SECOND: Final = Limits(1, 1000)
HOLDERS: Final = {
    "used_memory": ("data", "Set or lower maxmemory. 'shardctl bigkeys' sums the data by prefix."),
    "mem_clients_normal": ("client buffers", "See 'shardctl clients --sort memory'."),
    "mem_total_replication_buffers": (
        "replication buffers",
        "Look for a slow replica in 'shardctl status', or lower repl-backlog-size.",
    ),
    "mem_fragmentation_bytes": ("fragmentation", "Run MEMORY PURGE."),
    "mem_pubsub": ("subscriptions", "See CLIENT LIST TYPE pubsub."),
    "used_memory_vm_total": ("scripts", "Run SCRIPT FLUSH."),
}
"""By INFO field: what it measures, and the remedy if that is the largest part."""
HOLDER_SHARE_MIN: Final = 0.2


@check("memory", limits=MAXMEMORY_PERCENT)
def memory(reading: Reading) -> Iterator[Finding]:
    """Percentage of `maxmemory` used, under `noeviction`; or nothing left to evict"""
    used, limit, policy = reading.status.used_memory, reading.status.maxmemory, reading.policy
    percent = reading.percent("used_memory", "maxmemory")
    if policy == "noeviction" and percent >= MAXMEMORY_PERCENT.warning:
        found = wrong if used >= limit else risk if used > limit * NEARLY_FULL else note
        yield found(
            f"Memory use is {human(used)} of {human(limit)} (maxmemory). Writes are rejected at "
            "the limit.",
            "Raise maxmemory, set TTLs, or choose a maxmemory-policy that evicts. 'shardctl "
            "bigkeys' lists the largest keys and prefixes.",
            MAXMEMORY_PERCENT.level(percent),
        )
    elif limit and used >= limit * NEARLY_FULL and "errorstat_OOM" in reading.info:
        evicts = policy.startswith("allkeys") and reading.count("evicted_keys")
        if evicts and used < limit / NEARLY_FULL:
            return  # eviction keeps the limit, so the errors are from an earlier policy
        earlier = reading.trend.earlier if reading.trend else {}
        is_recent = earlier.get("errorstat_OOM") != reading.info["errorstat_OOM"]
        yield wrong(
            f"Writes were rejected: memory use is {human(used)} of {human(limit)} (maxmemory), "
            f"and {policy} found nothing to evict.",
            "Raise maxmemory or use an allkeys-* policy. The volatile-* policies only evict keys "
            "with a TTL.",
            Level.CRITICAL if is_recent else Level.ADVICE,
        )


@check("buffers")
def buffers(reading: Reading) -> Iterator[Finding]:
    """Client buffers take 64 MB, or a tenth of the memory; or clients were evicted"""
    if reading.has_large_buffers:
        what = f"Client buffers take {human(reading.count('mem_clients_normal'))}."
        remedy = "See 'shardctl clients --sort memory'. maxmemory-clients limits them."
        if client := reading.largest_client:
            fields = (f"{x}={client[x]}" for x in ("id", "addr", "name", "cmd") if client.get(x))
            what += f" The largest, {human(int(client['tot-mem']))}, belongs to {' '.join(fields)}."
            remedy = f"If it has stopped reading, run CLIENT KILL ID {client['id']}. {remedy}"
        yield risk(what, remedy)
    if count := reading.count("evicted_clients"):
        yield note(
            f"Clients were disconnected to free their buffers (evicted_clients: {number(count)}).",
            "To see which, search the server log for 'Evicting client'.",
            Level.WARNING if reading.increase("evicted_clients") else Level.ADVICE,
        )


@check("machine", limits=RESIDENT_PERCENT)
def machine(reading: Reading) -> Iterator[Finding]:
    """RSS of all processes as a percentage of system memory"""
    percent = reading.percent("used_memory_rss", "total_system_memory")
    if percent < RESIDENT_PERCENT.warning:
        return
    resident, largest = reading.count("used_memory_rss"), max(HOLDERS, key=reading.count)
    label, remedy = HOLDERS[largest]
    if reading.count(largest) < resident * HOLDER_SHARE_MIN:
        remedy = "Provide more memory. 'shardctl status' shows what each process takes."
    yield note(
        f"RSS is {human(resident)}, {percent:.0f}% of the available memory, with "
        f"{human(reading.count(largest))} of {label}.",
        f"The kernel kills a process if memory runs out. {remedy}",
        RESIDENT_PERCENT.level(percent),
    )


@check("unlimited")
def unlimited(reading: Reading) -> Iterator[Finding]:
    """The dataset is large for its machine, and `maxmemory` is not set"""
    used, limit = reading.status.used_memory, reading.status.maxmemory
    there = reading.count("total_system_memory")
    counts = (
        len(reading.status.workers),
        len(reading.status.shards),
        replication_bytes(reading.settings),
    )
    if there and not limit and used > advised_maxmemory(there, *counts) / 2:
        yield advice(
            f"The dataset uses {human(used)} of {human(there)} available, and maxmemory is not "
            "set.",
            "The kernel will kill a process if memory runs out. "
            + maxmemory_advice(there, *counts),
        )


@check("fragmentation", limits=FRAGMENTATION)
def fragmentation(reading: Reading) -> Iterator[Finding]:
    """`mem_fragmentation_ratio`, once at least 100 MB is wasted"""
    ratio = float(reading.info.get("mem_fragmentation_ratio") or 1)
    wasted = reading.count("mem_fragmentation_bytes")
    if ratio >= FRAGMENTATION.warning and wasted >= FRAGMENTED_BYTES_MIN:
        yield (risk if wasted > WASTED_BYTES_MIN else note)(
            f"Memory is fragmented: resident memory is {ratio:.1f} times the dataset size.",
            "Run MEMORY PURGE to return freed memory to the OS.",
            FRAGMENTATION.level(ratio),
        )


@check("evictions", limits=EVICTIONS_PER_SECOND)
def evictions(reading: Reading) -> Iterator[Finding]:
    """Keys evicted per second, over the last minute"""
    seconds = reading.trend.seconds if reading.trend else 0
    rate = reading.increase("evicted_keys") / seconds if seconds > 0 else 0
    if rate >= EVICTIONS_PER_SECOND.warning:
        yield note(
            f"Keys evicted per second: {rate:.0f}",
            "The dataset has reached maxmemory. 'shardctl bigkeys' sums it by prefix.",
            EVICTIONS_PER_SECOND.level(rate),
        )


CHECKS: Final = (memory, buffers, machine, unlimited, fragmentation, evictions)
