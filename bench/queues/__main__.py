"""Measure how fast job queue workers drain a full queue, on a new server for each run.

Needs `sidekiq` on PATH, and `bullmq` in NODE_PATH. `make test` installs Celery and RQ.
"""

from __future__ import annotations

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.macro import process
from bench.macro.servers import Server, start_redis, start_shardis

HERE = Path(__file__).parent
SIDEKIQ = str(HERE / "sidekiq_app.rb")
BULLMQ = ["node", str(HERE / "bullmq_app.cjs")]
CELERY = [sys.executable, str(HERE / "celery_app.py")]
RQ = [sys.executable, str(HERE / "rq_app.py")]
QUEUES = ["-q", "critical", "-q", "default", "-q", "low"]
SERVERS: dict[str, Callable[[], Server]] = {
    "Redis 7.2": start_redis,
    "shardis default": partial(start_shardis, 0, 0),
    "shardis 2+2": partial(start_shardis, 2, 2),
}


class App(NamedTuple):
    producer: list[str]  # takes the number of jobs
    worker: list[str]  # prints "done" for each job
    jobs: int


APPS = {
    "Sidekiq": App(["ruby", SIDEKIQ], ["sidekiq", "-r", SIDEKIQ, *QUEUES], 10_000),
    "BullMQ": App(BULLMQ, BULLMQ, 10_000),
    "Celery": App(CELERY, CELERY, 1_500),
    "RQ": App(RQ, RQ, 300),
}


def measure(app: App, server: Server) -> tuple[float, float]:
    """Fill a queue and drain it. Return the jobs per second, and the server's CPU µs per job.

    The measurement runs from the completion of the first job to that of the last.
    """
    environment = {**os.environ, "REDIS_URL": f"redis://127.0.0.1:{server.port}/0"}
    subprocess.run([*app.producer, str(app.jobs)], env=environment, check=True)
    with subprocess.Popen(
        app.worker, env=environment, stdout=subprocess.PIPE, start_new_session=True
    ) as worker:
        try:
            done = (line for line in worker.stdout or () if line == b"done\n")
            next(done, None)
            started, cpu = time.monotonic(), process.cpu_seconds(server.roots)
            count = sum(1 for _ in itertools.islice(done, app.jobs - 1))
            if count < app.jobs - 1:
                raise SystemExit(f"{app.worker[0]} exited before it finished its jobs")
            seconds = time.monotonic() - started
            return count / seconds, (process.cpu_seconds(server.roots) - cpu) * 1e6 / count
        finally:
            os.killpg(worker.pid, signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=APPS, default=list(APPS))
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"| Jobs/s (ratio), CPU µs per job | {' | '.join(SERVERS)} |")
    print("| --- |" + " ---: |" * len(SERVERS))
    for name in options.only:
        samples: dict[str, list[tuple[float, float]]] = {label: [] for label in SERVERS}
        for _, label in itertools.product(range(options.rounds), SERVERS):
            server = SERVERS[label]()
            try:
                samples[label].append(measure(APPS[name], server))
            finally:
                server.stop()
        rows = [[*map(statistics.median, zip(*runs, strict=True))] for runs in samples.values()]
        cells = (f"{rate:,.0f} ({rate / rows[0][0]:.2f}), {cpu:.0f}" for rate, cpu in rows)
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
