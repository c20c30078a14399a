"""Measure BullMQ with its own prefix after `shardctl shards add 3`, beside one shard.

The split happens while jobs and a cache are running. Needs `bullmq` in NODE_PATH. The exit status
is 1 if a job then takes over 1.5 times the CPU time.
"""

from __future__ import annotations

import argparse
import os
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.macro import mixed, overview
from bench.macro.servers import Server, compiled, start_shardis
from bench.macro.workloads import MIXED
from bench.queues.__main__ import APPS, measure
from bench.replication import running

KEYS: Final = 100_000
COST_MAX: Final = 1.5


def split_under_load(server: Server) -> None:
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        generator = compiled("scripted_load.c", Path(folder))
        overview.fill(server, MIXED[0], KEYS)
        jobs = pool.submit(measure, APPS["BullMQ"], server)
        print(mixed.add_shards(generator, server, 3, MIXED[0], KEYS))
        jobs.result()


def cpu_us(server: Server) -> float:
    overview.empty(server)
    return measure(APPS["BullMQ"], server)[1]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    os.environ["BULLMQ_PREFIX"] = "shop"
    start = partial(start_shardis, 0, 1)
    with running(start) as one, running(start) as four:
        split_under_load(four)
        rounds = [(cpu_us(one), cpu_us(four)) for _ in range(options.rounds)]
    before, after = (median(column) for column in zip(*rounds, strict=True))
    print(f"CPU µs per job: {before:.0f} on one shard, {after:.0f} on four ({after / before:.2f})")
    return int(after > COST_MAX * before)


if __name__ == "__main__":
    raise SystemExit(main())
