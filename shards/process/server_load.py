"""Tells a shard's background work (shards/lane/pace) how busy the rest of the server is."""

from __future__ import annotations

import asyncio
import os
from typing import Final

from actors.ipc.boot import Boot
from actors.ipc.vitals import REPLICATOR
from actors.system.activity import cpu_time_ns
from actors.system.container import cpu_quota
from shards.lane.pace import Demand

REVIEW_SECONDS: Final = 1.0
QUOTA_REVIEWS: Final = 10
"""A container's CPUs can change, but rarely do, and their files are slow to read."""


def follow_server_load(loop: asyncio.AbstractEventLoop, boot: Boot, demand: Demand) -> None:
    def worker_seconds() -> float:
        running = boot.health.vitals.running().items()
        return sum(cpu_time_ns(pid) for process, pid in running if process < REPLICATOR) / 1e9

    def review(number: int) -> None:
        demand.shards = boot.page.shards
        if number % QUOTA_REVIEWS == 0:  # the router's CPUs, as this process may be pinned
            demand.cpus = max(min(len(os.sched_getaffinity(os.getppid())), cpu_quota()), 1)
        loop.call_later(REVIEW_SECONDS, review, number + 1)

    demand.worker_seconds = worker_seconds
    review(0)
