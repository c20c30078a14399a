"""Applies the optional CPU scheduling settings: SCHED_BATCH and CPU affinity.

A process must apply them before it starts any thread.
"""

from __future__ import annotations

import logging
import os
from typing import Final

PROCESSOR_MAX: Final = 65535

logger = logging.getLogger("shardis")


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
    """Set the scheduling policy and CPU affinity of this process and its future threads.

    `batch` turns on SCHED_BATCH. `cpulist` has the CPUs to run on, such as "0,2,4-8", or is "" for
    no change. Raises ValueError if the list is malformed, and OSError if the kernel refuses it.
    """
    if batch:
        # A waking process then does not preempt the running one. That adds latency, but lets more
        # requests be handled together.
        try:
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        except OSError as error:  # as in a sandbox, or under SCHED_IDLE
            logger.warning("Running without SCHED_BATCH, which was refused: %s", error.strerror)
    processors = parse_cpulist(cpulist)
    if processors:
        os.sched_setaffinity(0, processors)


def has_spare_cpus(cpus: float, processes: int, peers: int) -> bool:
    """Return whether every worker and shard can have a CPU to itself, as busy-polling needs.

    The server has `cpus` CPUs for `processes` workers and shards. `peers` is how many of those
    processes have the same CPU affinity as this one.
    """
    return processes <= cpus and peers <= len(os.sched_getaffinity(0))
