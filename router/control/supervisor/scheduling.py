"""Re-evaluates `sched-batch auto` when the number of processes changes, and applies the result."""

from __future__ import annotations

import contextlib
import os

from router.config import Config
from router.config.sizing import resolve_scheduling
from router.control.supervisor.supervisor import Supervisor


def follow_process_count(config: Config, supervisor: Supervisor) -> None:
    """Update the scheduling policy of running processes after the worker or shard count changes.

    With `sched-batch auto`, the policy is SCHED_BATCH if the workers and shards outnumber the CPUs.
    Processes that start later set their own policy.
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
