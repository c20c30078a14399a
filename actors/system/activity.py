"""Samples another process's scheduler state and CPU time from the kernel."""

from __future__ import annotations

import time
from typing import Final, Literal, NamedTuple

STOPPED_STATES: Final = b"TtZX"


class Activity(NamedTuple):
    state: Literal["runnable", "waiting", "stopped"]  # the state of its main thread
    cpu_ns: int  # the CPU time used by all its threads


def activity_of(pid: int) -> Activity:
    try:
        cpu_ns = time.clock_gettime_ns(~pid << 3 | 2)  # what clock_getcpuclockid(3) returns
    except OSError:
        return Activity("stopped", 0)
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            state = file.read().rpartition(b") ")[2][:1]
    except OSError:  # out of descriptors, for example
        return Activity("waiting", cpu_ns)
    if state in STOPPED_STATES:
        return Activity("stopped", cpu_ns)
    return Activity("runnable" if state == b"R" else "waiting", cpu_ns)
