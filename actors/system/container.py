"""Finds the CPUs and memory available to this process, given its affinity and cgroup limits.

A container sees all of its host's CPUs and memory. Its real limits are in cgroup files, which
differ between cgroup v1 and v2. An unreadable file counts as no limit. The operator can state
one that is invisible here, with `memory-limit`.
"""

from __future__ import annotations

import functools
import math
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from actors.system.process_stats import is_memory_measurable

ROOT: Final = Path("/sys/fs/cgroup")
MEMBERSHIP: Final = Path("/proc/self/cgroup")
"""The file that lists the cgroups of this process."""
MEMINFO: Final = Path("/proc/meminfo")
RECLAIMABLE: Final = ("active_file", "inactive_file", "slab_reclaimable")
UNLIMITED_BYTES: Final = 1 << 60
"""cgroup v1 reports "unlimited" as a number near 2^63."""
RESERVE_BYTES_MIN: Final = 8 << 20
RESERVE_BYTES_MAX: Final = 256 << 20
RESERVE_SHARE: Final = 0.02
"""This share of the container's or machine's memory is left to the clients."""


@dataclass(slots=True)
class StatedLimit:
    """The `memory-limit` directive. Children inherit it, and follow it in actors/ipc/pressure."""

    size: int = 0
    usage: Callable[[], int] = int  # the whole server's resident memory, without file pages

    @property
    def is_unenforced(self) -> bool:
        return bool(self.size) and not is_memory_measurable()


STATED: Final = StatedLimit()


def cpu_quota(root: Path = ROOT, membership: Path = MEMBERSHIP) -> float:
    """Return how many CPUs' worth of time the cgroup may use; infinity if it has no quota."""
    return min(_cpu_quotas(root, membership), default=math.inf)


def processors(root: Path = ROOT, membership: Path = MEMBERSHIP) -> int:
    """Return how many CPUs this process may use, given its affinity and cgroup quota.

    A fractional quota is rounded up: 1.5 CPUs count as 2.
    """
    available = len(os.sched_getaffinity(0))
    quota = cpu_quota(root, membership)
    return max(1, min(available, math.ceil(quota) if quota != math.inf else available))


class Reading(NamedTuple):
    """The page cache counts as free, because the kernel can reclaim it."""

    limit: int  # the least of the machine's memory, the cgroups' limits and `memory-limit`
    free: int  # how much more can be used before any of them is reached
    own_free: int  # the same without the machine, which neighbours can fill

    def within(self, limit: int, used: int) -> Reading:
        """Add a limit of the server's own."""
        free = limit - used
        return Reading(min(self.limit, limit), min(self.free, free), min(self.own_free, free))


def read_kernel_memory(
    root: Path = ROOT, membership: Path = MEMBERSHIP, meminfo: Path = MEMINFO
) -> Reading:
    """Read the machine and the cgroups, without `memory-limit`."""
    text = _read(meminfo)
    total = _figure(text, "MemTotal:", installed_bytes() >> 10) << 10
    free = _figure(text, "MemAvailable:", UNLIMITED_BYTES >> 10) << 10
    # LXC shows its limit as MemTotal. That is only for sizing: it may have swap and other services.
    reading = Reading(total, free, UNLIMITED_BYTES)
    for limit, used in _memory_limits(root, membership):
        reading = reading.within(limit, used)
    return reading


def memory_bytes(root: Path = ROOT, membership: Path = MEMBERSHIP, meminfo: Path = MEMINFO) -> int:
    """Return `Reading.limit`, without measuring the server."""
    return min(read_kernel_memory(root, membership, meminfo).limit, STATED.size or UNLIMITED_BYTES)


def has_memory_limit() -> bool:
    """Return whether a container or `memory-limit` allows less than the machine has."""
    return memory_bytes() < installed_bytes()


def installed_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def free_memory_bytes(
    root: Path = ROOT, membership: Path = MEMBERSHIP, meminfo: Path = MEMINFO
) -> int:
    free = read_kernel_memory(root, membership, meminfo).free
    return min(free, STATED.size - STATED.usage()) if STATED.size else free


def reserve_of(limit: int) -> int:
    return min(max(int(limit * RESERVE_SHARE), RESERVE_BYTES_MIN), RESERVE_BYTES_MAX)


def reserved_memory() -> int:
    return reserve_of(memory_bytes())


def spare_memory() -> int:
    """Return how much more memory a resize or an upgrade may use. Negative within the reserve."""
    return free_memory_bytes() - reserved_memory()


def _figure(text: str, name: str, default: int = 0) -> int:
    """Return the number on the line that begins with `name`."""
    found = re.search(f"\n{name} +([0-9]+)", "\n" + text)
    return int(found[1]) if found else default


def throttled_share(root: Path = ROOT, membership: Path = MEMBERSHIP) -> float | None:
    """Return the fraction of its CPU quota periods in which the cgroup was throttled.

    Return None if that is unknown.
    """
    for controller in ("", "cpu"):
        for folder in _folders(root, membership, controller):
            stats = _read(folder, "cpu.stat")
            if (periods := _figure(stats, "nr_periods", -1)) >= 0:
                return _figure(stats, "nr_throttled") / max(periods, 1)
    return None


def _cpu_quotas(root: Path, membership: Path) -> Iterator[float]:
    for folder in _folders(root, membership, ""):
        quota, _, period = _read(folder, "cpu.max").partition(" ")
        if quota.isdigit() and period.isdigit() and int(period):
            yield int(quota) / int(period)
    for folder in _folders(root, membership, "cpu"):
        quota = _read(folder, "cpu.cfs_quota_us")  # -1: no quota
        period = _read(folder, "cpu.cfs_period_us")
        if quota.isdigit() and period.isdigit() and int(period):
            yield int(quota) / int(period)


def _memory_limits(root: Path, membership: Path) -> Iterator[tuple[int, int]]:
    """Yield each limited cgroup's limit, and its usage without the page cache."""
    for controller, limit_names, usage_name, prefix in (
        ("", ("memory.max", "memory.high"), "memory.current", ""),
        ("memory", ("memory.limit_in_bytes",), "memory.usage_in_bytes", "total_"),
    ):
        for depth, folder in enumerate(_folders(root, membership, controller)):
            limits = [int(text) for name in limit_names if (text := _read(folder, name)).isdigit()]
            stats = _read(folder, "memory.stat") if controller and not depth else ""
            limits.append(_figure(stats, "hierarchical_memory_limit"))  # of an unmounted ancestor
            if (limit := min(filter(None, limits), default=UNLIMITED_BYTES)) < UNLIMITED_BYTES:
                usage, stats = _read(folder, usage_name), stats or _read(folder, "memory.stat")
                cache = sum(_figure(stats, prefix + name) for name in RECLAIMABLE)
                yield limit, int(usage) - cache if usage.isdigit() else 0


def _folders(root: Path, membership: Path, controller: str) -> list[Path]:
    """Return the directory of this process's cgroup, and then those of its ancestors.

    `controller` is a cgroup v1 controller such as "cpu", or "" for cgroup v2.
    """
    return _find_folders(root, _read(membership), controller)


@functools.lru_cache
def _find_folders(root: Path, groups: str, controller: str) -> list[Path]:
    found: list[Path] = []
    for line in groups.splitlines():
        number, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        if controller:
            if controller not in controllers.split(","):
                continue
            mounts = [root / controllers, root / controller]
        elif number == "0" and not controllers:
            mounts = [root, root / "unified"]
        else:
            continue
        for mount in mounts:
            own = Path(path.lstrip("/"))
            found += (mount / one for one in (own, *own.parents))
    return [one for one in dict.fromkeys(found) if one.is_dir()]  # `path` may be the host's


def _read(*path: Path | str) -> str:
    """Return a small file's text, or "". This costs a fraction of `Path.read_text`."""
    try:
        descriptor = os.open("/".join(map(str, path)), os.O_RDONLY)
        try:
            return os.read(descriptor, 1 << 15).decode().strip()
        finally:
            os.close(descriptor)
    except OSError, UnicodeDecodeError:
        return ""
