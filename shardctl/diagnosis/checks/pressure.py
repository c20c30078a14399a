"""Checks whether the container or the machine is running out of memory, and who holds it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from protocol.settings.eviction import CACHE_CAUSES
from shardctl.common.render import human
from shardctl.diagnosis.checks.model import Finding, Level, Limits, check, note, risk, wrong
from shardctl.diagnosis.checks.reading import Reading

STEP: Final = Limits(2, 3)
EFFECTS: Final = {
    1: "the server returns free pages and delays optional work",
    2: "clients with much unread output are held back",
    3: "stalled or slow clients and copies are disconnected",
    4: "the largest clients, copies and scripts are dropped",
}
SLOW_COPY: Final = (
    "Look for a slow replica or backup in 'shardctl status'. Give dir a writable disk with free "
    "space."
)
HOLDERS: Final = {
    "clients": (
        "clients",
        "Find them with 'shardctl clients --sort memory'. Shorten their pipelines, or set "
        "client-output-buffer-limit.",
    ),
    "copies": ("replicas and backups", SLOW_COPY),
    "snapshots": ("snapshots", SLOW_COPY),
    "scripts": ("scripts", "Make the scripts do their work in smaller steps."),
    "index_builds": (
        "index builds",
        "Index fewer fields or documents. The build starts again once there is room.",
    ),
    "slot_moves": ("slot migrations", "Provide more memory, and then repeat the move."),
}
"""By the suffix of `mem_held_` and `mem_drops_`: the holder's name, and its remedy."""
HELD_SHARE_MIN: Final = 0.1
"""A holder is the cause if it has at least this share of the memory that the keys leave."""


@check("pressure", limits=STEP)
def pressure(reading: Reading) -> Iterator[Finding]:
    """The step of memory pressure, from 1 to 4; or the cache shrank, or something was dropped"""
    total, step = reading.count("total_system_memory"), reading.count("mem_pressure_level")
    if reading.count("mem_limit_unenforced"):
        yield risk(
            f"memory-limit ({human(total)}) is used for sizing, but cannot be enforced, because "
            "the kernel does not report the memory of processes (as under gVisor).",
            "Set maxmemory and maxmemory-clients. Otherwise the kernel may kill the server.",
        )
    if reading.count("mem_keys_exceed_limit"):
        effect = "writes get OOM" if reading.count("mem_refusing_writes") else "it is not enforced"
        yield risk(
            f"The processes and the keys that cannot be evicted exceed memory-limit "
            f"({human(total)}), so {effect}.",
            "Raise memory-limit, or lower maxmemory. Otherwise the kernel may kill the server.",
            Level.CRITICAL,
        )
    elif step > _resting_step(reading):
        is_refusing = reading.count("mem_refusing_writes")
        effect = "writes get OOM" if is_refusing else EFFECTS[min(step, len(EFFECTS))]
        cause, remedy = _cause(reading)
        yield (wrong if is_refusing else risk if step >= STEP.warning else note)(
            f"Memory is short, so {effect}: {human(reading.count('mem_free'))} of {human(total)} "
            f"are free, and {cause}.",
            remedy,
            STEP.level(step),
        )
    if cause := CACHE_CAUSES.get(reading.info.get("maxmemory_reduced_for", ""), ""):
        yield note(
            f"The cache is limited to {human(reading.count('maxmemory_effective'))} instead of "
            f"{human(reading.status.maxmemory)} (maxmemory), because {cause}.",
            "It grows back when there is room. To cache more, provide more memory.",
            Level.ADVICE,
        )
    for holder, (name, remedy) in HOLDERS.items():
        if reading.increase(f"mem_drops_{holder}"):
            yield risk(f"The server has just dropped {name} to free memory.", remedy)


def _resting_step(reading: Reading) -> int:
    """Return the step that needs no action. A small container leaves a full cache at step 1."""
    return int(reading.info.get("maxmemory_policy", "").startswith("allkeys"))


def _cause(reading: Reading) -> tuple[str, str]:
    """Return who holds the memory, and what to do about it."""
    total, used = reading.count("total_system_memory"), reading.status.used_memory
    holder = max(HOLDERS, key=lambda one: reading.count(f"mem_held_{one}"))
    held, resident = reading.count(f"mem_held_{holder}"), reading.count("used_memory_rss")
    if (others := total - reading.count("mem_free") - resident) > max(resident, held):
        return f"other programs take {human(others)}", "Stop them, or provide more memory."
    if held and held >= (total - used) * HELD_SHARE_MIN:
        name, remedy = HOLDERS[holder]
        return f"{name} hold {human(held)}", remedy
    wasted = human(reading.count("mem_fragmentation_bytes"))
    return f"the keys take {human(used)}, plus {wasted} of fragmentation", data_remedy(reading)


def data_remedy(reading: Reading) -> str:
    """Return what to do if the keys leave too little of the memory."""
    if reading.count("maxmemory_auto"):
        return "Provide more memory, or set a lower maxmemory, which overrides maxmemory-auto."
    return (
        "Provide more memory, or delete keys and set or lower maxmemory; maxmemory-auto chooses a "
        "value that fits. 'shardctl bigkeys' sums the data by prefix."
    )


CHECKS: Final = (pressure,)
