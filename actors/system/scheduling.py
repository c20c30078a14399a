"""Applies the optional CPU scheduling settings: SCHED_BATCH and CPU affinity.

A process must apply them before it starts any thread.
"""

from __future__ import annotations

import os
from typing import Final

PROCESSOR_MAX: Final = 65535


def parse_cpulist(text: str) -> set[int]:
    """Parse a CPU list such as "0,2,4-8" or "0-7:2". Raises ValueError."""
    processors: set[int] = set()
    for part in text.split(",") if text else ():
        span, _, step = part.partition(":")
        first, dash, last = span.partition("-")
        low, high, stride = int(first), int(last if dash else first), int(step or 1)
        if not 0 <= low <= high <= PROCESSOR_MAX or stride < 1:
            raise ValueError(f"invalid CPU list: {text!r}")
        processors.update(range(low, high + 1, stride))
    return processors


def apply_scheduling(batch: bool, cpulist: str) -> None:
    """Enable SCHED_BATCH if `batch`, and restrict this process to `cpulist` unless it is "".

    Threads started later inherit both settings. With SCHED_BATCH, a waking process does not preempt
    the running one, which trades latency for larger batches. Raises ValueError for a bad list, and
    OSError if the kernel rejects it.
    """
    if batch:
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    processors = parse_cpulist(cpulist)
    if processors:
        os.sched_setaffinity(0, processors)


def has_spare_cpus(cpus: float, processes: int, peers: int) -> bool:
    """Return whether this process can busy-poll without taking CPU from other server processes.

    The server's `processes` must not outnumber its `cpus`. Nor may `peers`, the number of processes
    that share this process's CPU affinity list, exceed the number of CPUs in that list.
    """
    return processes <= cpus and peers <= len(os.sched_getaffinity(0))
