"""What sharding gives and costs with the AOF or a replica: several shards beside one.

python -m bench.durable                     CPU time, with the AOF
python -m bench.durable --with aof,replica  or `replica`, or `nothing`
python -m bench.durable --emulated          throughput on eight emulated CPUs

The CPU time is the primary's, per operation. The replica is Redis.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median
from typing import Final

from bench.macro import overview, process, virtual_cores
from bench.macro.servers import ROOT, Server, start_redis, start_shardis
from bench.macro.virtual_cores import Machine, Prefix, Tools
from bench.macro.workloads import PIPELINES, Workload
from bench.replication import OPTIONS, call, catch_up, running

KEYS: Final = 100_000
CPUS: Final = 8
AOF: Final = ("--appendonly", "yes", "--auto-aof-rewrite-percentage", "0")

Measure = Callable[[Workload], float]


def cpu_us(
    tools: Tools, group: Sequence[Server], options: argparse.Namespace, workload: Workload
) -> float:
    """Return the CPU time per operation of the first server in `group`; the rest replicate it."""
    primary, *replicas = group
    overview.empty(primary)
    overview.fill(primary, workload, KEYS)
    before = process.cpu_seconds(primary.roots)
    operations, *_ = overview.drive_script(
        *(tools.generator, primary, options.seconds, KEYS),
        *(workload.commands, options.clients or 50, workload.depth),
    )
    used = process.cpu_seconds(primary.roots) - before
    for replica in replicas:
        catch_up(primary, replica)
    return 1e6 * used / operations


def thousands_per_second(machine: Machine, clients: int, workload: Workload) -> float:
    machine.prepare(workload)
    return machine.measure(workload, clients).rate / 1000


def start(stack: ExitStack, tools: Tools, options: argparse.Namespace, shards: int) -> Measure:
    """Start shardis with so many shards, or Redis with 0, and return what measures it."""
    settings = (*OPTIONS, *(AOF if "aof" in options.features else ()))

    def launch(prefix: Prefix = ()) -> Server:
        if not shards:
            return start_redis(prefix, "redis8", settings)
        workers = CPUS // 2 if options.emulated else 1
        return start_shardis(workers, shards, *settings, tree=options.tree, prefix=prefix)

    if options.emulated:
        machine = stack.enter_context(virtual_cores.emulated(tools, CPUS, KEYS, launch))
        return partial(thousands_per_second, machine, options.clients or 64)
    group = [stack.enter_context(running(launch))]
    if "replica" in options.features:
        group.append(stack.enter_context(running(partial(start_redis, release="redis8"))))
        call(group[0], "CONFIG SET client-output-buffer-limit 'replica 0 0 0'")
        call(group[1], f"REPLICAOF 127.0.0.1 {group[0].port}")
        catch_up(group[0], group[1])
    return partial(cpu_us, tools, group, options)


def compare(tools: Tools, options: argparse.Namespace) -> None:
    few, many = options.shards
    unit = "k/s, emulated" if options.emulated else "CPU µs"
    print(f"| {unit} | Redis 8 | shards {few} | shards {many} | {many} over {few} |")
    print("| --- | ---: | ---: | ---: | ---: |")
    ratios = []
    with ExitStack() as stack:
        servers = [start(stack, tools, options, shards) for shards in (0, few, many)]
        for workload in PIPELINES:
            if not workload.name.startswith(tuple(options.only.split(","))):
                continue
            rounds = [[measure(workload) for measure in servers] for _ in range(options.rounds)]
            figures = [median(column) for column in zip(*rounds, strict=True)]
            ratios.append(figures[2] / figures[1])
            cells = " | ".join(f"{figure:.1f}" for figure in figures)
            print(f"| `{workload.name}` | {cells} | {ratios[-1]:.2f} |", flush=True)
    print(f"| Geometric mean | | | | {geometric_mean(ratios):.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--with",
        dest="features",
        default="aof",
        choices=["aof", "replica", "aof,replica", "nothing"],
    )
    parser.add_argument("--emulated", action="store_true", help="four workers on emulated CPUs")
    parser.add_argument("--shards", type=int, nargs=2, default=[1, 4], help="the two counts")
    parser.add_argument("--clients", type=int, help="default: 50, or 64 if emulated")
    parser.add_argument("--only", default="", help="prefixes of workloads, separated by commas")
    parser.add_argument("--seconds", type=float, default=1.0, help="length of each real run")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each case")
    parser.add_argument("--tree", type=Path, default=ROOT, help="another built tree to measure")
    options = parser.parse_args()
    if options.emulated and "replica" in options.features:
        parser.error("the emulation covers no replica")
    with tempfile.TemporaryDirectory() as folder:
        compare(Tools.build(Path(folder)), options)


if __name__ == "__main__":
    main()
