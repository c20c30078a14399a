"""Collects a process's memory and CPU statistics for INFO."""

from __future__ import annotations

import functools
import os
import resource
from typing import Final, TypedDict

PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
STATM_BYTES_MAX: Final = 256
STATUS_BYTES_MAX: Final = 1 << 14
TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")


class ProcessStats(TypedDict):
    """The operating system's statistics for one process."""

    pid: int
    rss: int  # bytes
    cpu_user: float  # seconds
    cpu_system: float


def own_process_stats() -> ProcessStats:
    """Return the calling process's statistics. Costs two system calls and one read of /proc."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return {
        "pid": os.getpid(),
        "rss": resident_bytes(os.getpid()),
        "cpu_user": usage.ru_utime,
        "cpu_system": usage.ru_stime,
    }


def resident_bytes(pid: int) -> int:
    """Return a process's RSS, or 0 if it has exited."""
    try:
        descriptor = os.open(f"/proc/{pid}/statm", os.O_RDONLY)  # a third of the cost of `open`
        try:
            return int(os.read(descriptor, STATM_BYTES_MAX).split()[1]) * PAGE_BYTES
        finally:
            os.close(descriptor)
    except OSError, IndexError, ValueError:
        return 0


def unreclaimable_bytes(pid: int) -> int:
    """Return a process's RSS without file pages, or 0 if it has exited."""
    return sum(_sizes(f"/proc/{pid}/status", b"RssAnon:", b"RssShmem:"))


@functools.cache
def is_memory_measurable() -> bool:
    """Return whether `unreclaimable_bytes` works. gVisor lacks its fields, and inflates the RSS."""
    return unreclaimable_bytes(os.getpid()) > 0


def shared_excess_bytes(pid: int) -> tuple[int, int]:
    """Return how much of its RSS, and of its `unreclaimable_bytes`, is other processes' share.

    O(resident pages)
    """
    rss, pss, files = _sizes(f"/proc/{pid}/smaps_rollup", b"Rss:", b"Pss:", b"Pss_File:")
    (mapped,) = _sizes(f"/proc/{pid}/status", b"RssFile:")
    return rss - pss, max(rss - mapped - (pss - files), 0)


def _sizes(path: str, *names: bytes) -> list[int]:
    """Return the named lines of a file in /proc, in bytes. What cannot be read counts as 0."""
    try:
        with open(path, "rb", buffering=0) as file:
            text = file.read(STATUS_BYTES_MAX)
    except OSError:
        text = b""
    return [int(text.partition(b"\n" + name)[2].partition(b"kB")[0] or 0) << 10 for name in names]


def processor_seconds(pid: int) -> tuple[float, float]:
    """Return a process's user and system CPU time, or zeros if it has exited."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            fields = file.read().rpartition(b")")[2].split()  # the process name may contain spaces
            return int(fields[11]) / TICKS_PER_SECOND, int(fields[12]) / TICKS_PER_SECOND
    except OSError, IndexError, ValueError:
        return 0.0, 0.0
