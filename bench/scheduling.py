"""What SCHED_BATCH gains on a quiet machine, and what it costs beside busy programs.

python -m bench.scheduling                 about two minutes
python -m bench.scheduling --shapes 8+8    other counts of workers and shards

`sched-batch auto` applies only if the workers and shards outnumber the CPUs. On a larger machine,
run this under `taskset --cpu-list 0,1`.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from bench.macro.servers import compiled, start_shardis
from bench.macro.workloads import Workload
from bench.replication import SET, Plan, running
from bench.sync import READ, Case, compare

LOADS = (
    ("GET p50, 1 client", READ, 1),
    ("GET, 50 clients", READ, 50),
    ("pipelined SET, 50 clients", SET, 50),
    ("MSET, 50 clients", Workload("mset", "", ("MSET a:@a x b:@a x c:@a x",)), 50),
)


@contextmanager
def busy_loops(count: int) -> Iterator[None]:
    with ExitStack() as stack:
        for _ in range(count):
            loop = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(loop.kill)
        yield


def compare_policies(plan: Plan, shape: str) -> None:
    workers, shards = map(int, shape.split("+"))
    start = partial(start_shardis, workers, shards, "--sched-batch")
    with running(partial(start, "yes")) as batch, running(partial(start, "no")) as other:
        for host, loops in ("quiet", 0), ("busy", len(os.sched_getaffinity(0))):
            with busy_loops(loops):
                for title, workload, clients in LOADS:
                    cases = (Case([one], workload, clients) for one in (batch, other))
                    compare(plan, f"{shape}, {title}", host, *cases)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--shapes", nargs="+", default=["1+2", "4+4"], metavar="WORKERS+SHARDS")
    parser.add_argument("--seconds", type=float, default=0.6, help="of each run")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print("| Load | SCHED_BATCH | SCHED_OTHER | Ratio | Host | CPU µs per operation |")
    print("| --- " * 6 + "|")
    with tempfile.TemporaryDirectory() as folder:
        generator = compiled("scripted_load.c", Path(folder))
        plan = Plan(generator, options.seconds, options.rounds, [], None)
        for shape in options.shapes:
            compare_policies(plan, shape)


if __name__ == "__main__":
    main()
