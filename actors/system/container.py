"""Finds the CPUs and memory available to this process, given its affinity and cgroup limits.

A container sees all of its host's CPUs and memory. Its real limits are in cgroup files, which
differ between cgroup v1 and v2. An unreadable file counts as no limit. The operator can state
one that is invisible here, with `memory-limit`.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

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
    usage: Callable[[], int] = int  # the whole server's resident memory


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
    real_free: int = UNLIMITED_BYTES  # the same as `free` without `memory-limit`


def read_memory(
    root: Path = ROOT, membership: Path = MEMBERSHIP, meminfo: Path = MEMINFO
) -> Reading:
    limits = list(_memory_limits(root, membership))
    available = _figures(meminfo).get("MemAvailable:")
    machine_free = UNLIMITED_BYTES if available is None else available << 10
    real_free = min([machine_free, *(limit - used for limit, used in limits)])
    if STATED.size:
        limits.append((STATED.size, STATED.usage()))
    own_free = min((limit - used for limit, used in limits), default=UNLIMITED_BYTES)
    return Reading(
        min([_installed_bytes(), *(limit for limit, _ in limits)]),
        min(own_free, machine_free),
        own_free,
        real_free,
    )


def memory_bytes(root: Path = ROOT, membership: Path = MEMBERSHIP) -> int:
    """Return `Reading.limit`, without measuring the server."""
    installed = _installed_bytes()
    limits = (limit for limit, _ in _memory_limits(root, membership))
    return min(installed, STATED.size or installed, *limits)


def has_memory_limit() -> bool:
    """Return whether a cgroup or `memory-limit` allows less than the machine has."""
    return memory_bytes() < _installed_bytes()


def _installed_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def free_memory_bytes(
    root: Path = ROOT, membership: Path = MEMBERSHIP, meminfo: Path = MEMINFO
) -> int:
    return read_memory(root, membership, meminfo).free


def reserve_of(limit: int) -> int:
    return min(max(int(limit * RESERVE_SHARE), RESERVE_BYTES_MIN), RESERVE_BYTES_MAX)


def reserved_memory() -> int:
    return reserve_of(memory_bytes())


def spare_memory() -> int:
    """Return how much more memory a resize or an upgrade may use. Negative within the reserve."""
    return free_memory_bytes() - reserved_memory()


def _figures(path: Path) -> dict[str, int]:
    """Parse a file whose lines begin with a name and a number."""
    lines = (line.split() for line in _read(path).splitlines())
    return {words[0]: int(words[1]) for words in lines if words[1:] and words[1].isdigit()}


def throttled_share(root: Path = ROOT, membership: Path = MEMBERSHIP) -> float | None:
    """Return the fraction of its CPU quota periods in which the cgroup was throttled.

    Return None if that is unknown.
    """
    for controller in ("", "cpu"):
        for folder in _folders(root, membership, controller):
            words = _read(folder / "cpu.stat").split()
            figures = dict(zip(words[::2], words[1::2], strict=False))
            periods, throttled = figures.get("nr_periods", ""), figures.get("nr_throttled", "")
            if periods.isdigit() and throttled.isdigit():
                return int(throttled) / int(periods) if int(periods) else 0.0
    return None


def _cpu_quotas(root: Path, membership: Path) -> Iterator[float]:
    for folder in _folders(root, membership, ""):
        quota, _, period = _read(folder / "cpu.max").partition(" ")
        if quota.isdigit() and period.isdigit() and int(period):
            yield int(quota) / int(period)
    for folder in _folders(root, membership, "cpu"):
        quota = _read(folder / "cpu.cfs_quota_us")  # -1: no quota
        period = _read(folder / "cpu.cfs_period_us")
        if quota.isdigit() and period.isdigit() and int(period):
            yield int(quota) / int(period)


def _memory_limits(root: Path, membership: Path) -> Iterator[tuple[int, int]]:
    """Yield each limited cgroup's limit, and its usage without the page cache."""
    for controller, limit_names, usage_name, prefix in (
        ("", ("memory.max", "memory.high"), "memory.current", ""),
        ("memory", ("memory.limit_in_bytes",), "memory.usage_in_bytes", "total_"),
    ):
        for folder in _folders(root, membership, controller):
            stats = _figures(folder / "memory.stat")
            limits = [int(text) for name in limit_names if (text := _read(folder / name)).isdigit()]
            limits.append(stats.get("hierarchical_memory_limit", 0))  # of an unmounted ancestor
            if (limit := min(filter(None, limits), default=UNLIMITED_BYTES)) < UNLIMITED_BYTES:
                usage = _read(folder / usage_name)
                cache = sum(stats.get(prefix + name, 0) for name in RECLAIMABLE)
                yield limit, int(usage) - cache if usage.isdigit() else 0


def _folders(root: Path, membership: Path, controller: str) -> Iterator[Path]:
    """Yield the directory of this process's cgroup, and then those of its ancestors.

    `controller` is a cgroup v1 controller such as "cpu", or "" for cgroup v2.
    """
    for line in _read(membership).splitlines():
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
            folder = mount / path.lstrip("/")
            while True:
                if folder.is_dir():  # in a container, `path` may exist only on the host
                    yield folder
                if folder == mount:
                    break
                folder = folder.parent


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except (OSError, UnicodeDecodeError):
        return ""
