"""Samples another process's scheduler state and CPU time from the kernel."""

from __future__ import annotations

import time
from typing import Final, Literal, NamedTuple

STOPPED_STATES: Final = b"TtZX"


class Activity(NamedTuple):
    state: Literal["runnable", "waiting", "stopped"]  # the state of its main thread
    cpu_ns: int  # the CPU time used by all its threads


def cpu_time_ns(pid: int) -> int:
    """Return the CPU time of all of a process's threads, or 0 if it has exited."""
    try:
        return time.clock_gettime_ns(~pid << 3 | 2)  # what clock_getcpuclockid(3) returns
    except OSError:
        return 0


def activity_of(pid: int) -> Activity:
    if not (cpu_ns := cpu_time_ns(pid)):
        return Activity("stopped", 0)
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            state = file.read().rpartition(b") ")[2][:1]
    except OSError:  # out of descriptors, for example
        return Activity("waiting", cpu_ns)
    if state in STOPPED_STATES:
        return Activity("stopped", cpu_ns)
    return Activity("runnable" if state == b"R" else "waiting", cpu_ns)
