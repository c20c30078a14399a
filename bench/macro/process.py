"""Reads the CPU time, RSS and PSS of a process tree from /proc."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from pathlib import Path

PROC = Path("/proc")
CPUCLOCK_SCHED = 2


def _stat(pid: int) -> list[str] | None:
    """Return the fields of /proc/PID/stat from the state on, or None if the process is gone."""
    try:
        text = (PROC / str(pid) / "stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return None
    return text.rpartition(")")[2].split()


def tree(root: int) -> list[int]:
    """Return the PIDs of `root` and all its descendants. This scans all processes in /proc."""
    children: dict[int, list[int]] = defaultdict(list)
    for entry in PROC.iterdir():
        if entry.name.isdigit():
            fields = _stat(int(entry.name))
            if fields is not None:
                children[int(fields[1])].append(int(entry.name))
    found, waiting = [], [root]
    while waiting:
        pid = waiting.pop()
        found.append(pid)
        waiting.extend(children[pid])
    return found


def started(pid: int) -> str | None:
    """Return a process's start time in clock ticks since boot, or None if the process is gone.

    Callers use it to detect PID reuse.
    """
    fields = _stat(pid)
    return None if fields is None else fields[19]


def name(pid: int) -> str:
    """The name that `ps -o comm` shows. Raises OSError if the process is gone."""
    return (PROC / str(pid) / "comm").read_text().strip()


def own_cpu_seconds(pid: int) -> float:
    """Return the user plus system time of one process, or 0 if it is gone.

    The 10 ms ticks in /proc are too coarse for short runs, so this reads the process's CPU clock.
    """
    try:
        return time.clock_gettime(~pid << 3 | CPUCLOCK_SCHED)  # as clock_getcpuclockid(3) does
    except OSError:
        return 0.0


def cpu_seconds(roots: list[int]) -> float:
    """Return the user plus system time of the `roots` PIDs and their descendants."""
    return sum(own_cpu_seconds(pid) for root in roots for pid in tree(root))


def reaped_cpu_seconds(roots: list[int]) -> float:
    """Return the CPU time, user plus system, of processes that have exited and been reaped.

    This counts the children reaped by any process in the trees under the PIDs in `roots`.
    """
    stats = filter(None, (_stat(pid) for root in roots for pid in tree(root)))
    return sum(int(fields[13]) + int(fields[14]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def _sum_kib(roots: list[int], file: str, *fields: str) -> int:
    total = 0
    for root in roots:
        for pid in tree(root):
            try:
                lines = (PROC / str(pid) / file).read_text().splitlines()
            except FileNotFoundError, ProcessLookupError:
                continue
            total += sum(int(line.split()[1]) * 1024 for line in lines if line.startswith(fields))
    return total


def rss_bytes(roots: list[int]) -> int:
    """Return the total RSS of the `roots` PIDs and their descendants.

    A shared page counts once per process, so only the growth of this total is comparable.
    """
    return _sum_kib(roots, "status", "VmRSS:")


def pss_bytes(roots: list[int]) -> int:
    """Return the total proportional set size (PSS) of the `roots` PIDs and their descendants.

    PSS divides each shared page among the processes that map it.
    """
    return _sum_kib(roots, "smaps_rollup", "Pss:")


def private_bytes(roots: list[int]) -> int:
    """Return their PSS without the pages of files, which other programs may share or evict."""
    return _sum_kib(roots, "smaps_rollup", "Pss_Anon:", "Pss_Shmem:")


def anonymous_bytes() -> int:
    """Return the whole machine's anonymous memory. A shared page counts once."""
    for line in (PROC / "meminfo").read_text().splitlines():
        if line.startswith("AnonPages:"):
            return int(line.split()[1]) * 1024
    raise ValueError("/proc/meminfo has no AnonPages")
