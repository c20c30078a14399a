"""Decides how long a worker or a shard busy-polls for input before it sleeps.

The polling itself is in sessions/net/fused_loop.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from typing import Final

from actors.ipc.boot import Topology
from actors.system.container import cpu_quota
from actors.system.scheduling import has_spare_cpus
from sessions.net.fused_loop import FusedLoop

AUTOMATIC: Final = -1
"""The value of spin-microseconds that lets the server choose the busy-poll time."""
AUTOMATIC_MICROSECONDS: Final = 200
"""The automatic busy-poll time, which covers a round trip to a client in the same data center."""
AUTOMATIC_CPUS_MIN: Final = 4
"""With fewer CPUs, busy-polling would take too much from kernel networking and local clients."""
REVIEW_SECONDS: Final = 10.0
"""How often to recompute the busy-poll time, because a container's CPUs and quota can change."""


def spin_microseconds(
    setting: int,  # the configured time, or AUTOMATIC
    cpus: int,  # the CPUs that the server may run on
    quota: float,  # the container's limit, in CPUs
    processes: int,  # the number of workers and shards
    peers: int,  # how many of those share this process's CPU affinity list
) -> int:
    """Return how many microseconds to busy-poll before sleeping, or 0 if no CPU is spare."""
    if setting != AUTOMATIC:
        return setting if has_spare_cpus(min(cpus, quota), processes, peers) else 0
    # Exceeding the quota stalls the whole server, so leave one CPU for the router and the
    # background threads.
    is_spare = cpus >= AUTOMATIC_CPUS_MIN and has_spare_cpus(min(cpus, quota - 1), processes, peers)
    return AUTOMATIC_MICROSECONDS if is_spare else 0


def working_seconds(fused: FusedLoop | None) -> float:
    """Return the CPU time of the calling thread, without its event loop's busy-polling."""
    return time.thread_time() - (fused.statistics()["spin_us"] / 1e6 if fused else 0.0)


class Spinning:
    """Adjusts an event loop's busy-poll time to the number of processes and the available CPUs."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        fused: FusedLoop,
        setting: int,
        expects_input: Callable[[], int] | None,
        *,
        is_shard: bool,
    ) -> None:
        self._loop = loop
        self._fused = fused
        self._setting = setting
        self._expects_input = expects_input
        self._is_shard = is_shard
        self._timer: asyncio.TimerHandle | None = None

    def follow(self, topology: Topology) -> None:
        """Recompute how long this process busy-polls for input before it sleeps.

        That time depends on the number of processes, so call this at startup and whenever the
        topology changes.
        """
        if not self._setting:
            return
        workers, shards = len(topology.workers), len(topology.shards)
        microseconds = spin_microseconds(
            self._setting,
            len(os.sched_getaffinity(os.getppid())),  # the router's CPUs, as we may be pinned
            cpu_quota(),
            workers + shards,
            shards if self._is_shard else workers,
        )
        self._fused.set_spin(microseconds, self._expects_input)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(REVIEW_SECONDS, self.follow, topology)
