"""Re-evaluates `sched-batch auto` when the number of processes changes, and applies the result."""

from __future__ import annotations

import contextlib
import os

from router.config import Config
from router.config.sizing import resolve_scheduling
from router.control.supervisor.supervisor import Supervisor


def follow_process_count(config: Config, supervisor: Supervisor) -> None:
    """Update the children's scheduling policy after the number of workers or shards has changed.

    `sched-batch auto` selects SCHED_BATCH when they outnumber the CPUs. New processes read the
    directive themselves.
    """
    before = config["sched-batch"]
    resolve_scheduling(config)
    if config["sched-batch"] == before:
        return
    old, new = os.SCHED_OTHER, os.SCHED_BATCH
    if before == "yes":
        old, new = new, old
    for pid in supervisor.pids():
        with contextlib.suppress(OSError):  # the process has just exited
            for thread in map(int, os.listdir(f"/proc/{pid}/task")):
                with contextlib.suppress(OSError):
                    if os.sched_getscheduler(thread) == old:  # leave other policies alone
                        os.sched_setscheduler(thread, new, os.sched_param(0))
