"""The cost of min-sync-replicas 1 on a primary with two replicas.

python -m bench.sync                 about 90 seconds
python -m bench.sync --failovers 0   without the pause after kill -9 of the primary
python -m bench.sync --before DIR    also compare the group with it off to another built tree

Redis's client sends WAIT after the reply to SET, as a library without pipelining does.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bench.failover import pause_seconds, takes_write, wait_for
from bench.macro import process
from bench.macro.servers import Server, compiled, start_redis, start_shardis
from bench.macro.workloads import WAIT, Workload
from bench.replication import OPTIONS, SET, Plan, call, catch_up, running

FENCE = ("--min-replicas-to-write", "1")
"""Set as in a high-availability group. It makes the primary checkpoint its replication stream."""
SYNC = ("--min-sync-replicas", "1")
WRITE = Workload("set", "", SET.commands)
WRITE_AND_WAIT = Workload("set-wait", "", (*SET.commands, WAIT, "WAIT 1 0"))
READ = Workload("get", "", ("GET k:@a",))
PIPELINED_READ = Workload("get-p16", "", READ.commands, SET.depth)
ROUNDS = 5

Group = list[Server]  # the primary comes first


class Case(NamedTuple):
    group: Group
    workload: Workload
    clients: int = 50


class Result(NamedTuple):
    per_second: float
    p50_ms: float
    cpu_us: float  # of all three servers, per operation


@contextmanager
def group_of(start: Callable[[], Server]) -> Iterator[Group]:
    with ExitStack() as stack:
        primary, *replicas = group = [stack.enter_context(running(start)) for _ in range(3)]
        call(primary, "CONFIG SET client-output-buffer-limit 'replica 0 0 0'")
        for replica in replicas:
            call(replica, f"REPLICAOF 127.0.0.1 {primary.port}")
            catch_up(primary, replica)
        wait_for(lambda: takes_write(primary), "write")
        yield group


def measure(plan: Plan, case: Case) -> Result:
    primary, *replicas = case.group
    roots = [root for server in case.group for root in server.roots]
    before = process.cpu_seconds(roots)
    per_second, p50_ms = plan.run(primary, case.workload, case.clients)
    for replica in replicas:
        catch_up(primary, replica)
    used = process.cpu_seconds(roots) - before
    return Result(per_second, p50_ms, 1e6 * used / (per_second * plan.seconds))


def compare(plan: Plan, title: str, target: str, ours: Case, baseline: Case) -> None:
    """Measure `ours` and `baseline`, and print a table row with their ratio and its `target`.

    The two cases take turns, so that changes in machine speed affect them equally.
    """
    rounds = [(measure(plan, ours), measure(plan, baseline)) for _ in range(plan.rounds)]
    first, second = (
        Result(*map(statistics.median, zip(*results, strict=True)))
        for results in zip(*rounds, strict=True)
    )
    if ours.clients == 1:
        figures, unit = (1e3 * first.p50_ms, 1e3 * second.p50_ms), " µs"
    else:
        figures, unit = (first.per_second, second.per_second), "/s"
    print(
        f"| {title} | {figures[0]:,.0f}{unit} | {figures[1]:,.0f}{unit} "
        f"| {figures[0] / figures[1]:.2f} | {target} | {first.cpu_us:.1f}, {second.cpu_us:.1f} |",
        flush=True,
    )


def compare_failovers(count: int) -> None:
    """Print the median write pause of `count` failovers, with and without `min-sync-replicas`.

    A failover mostly waits for timeouts, so the two configurations can run at the same time.
    """
    with ThreadPoolExecutor(2) as pool:
        rounds = [
            list(pool.map(lambda is_sync: pause_seconds(is_sync=is_sync), (True, False)))
            for _ in range(count)
        ]
    on, off = map(statistics.median, zip(*rounds, strict=True))
    title = "Pause after kill -9: on, off"
    print(f"| {title} | {on:.1f} s | {off:.1f} s | {on - off:+.1f} s | +1 s | |", flush=True)


def run(plan: Plan, workers: int, shards: int) -> None:
    start = partial(start_shardis, workers, shards, *OPTIONS, *FENCE)
    print("| Case | Measured | Baseline | Ratio | Target | CPU µs per operation |")
    print("| --- | ---: | ---: | ---: | ---: | ---: |")
    with group_of(partial(start, *SYNC)) as on, group_of(start) as off:
        for title, workload in ("50 writers", WRITE), ("50 writers, pipelined", SET):
            compare(plan, f"{title}: on, off", "0.7", Case(on, workload), Case(off, workload))
        with group_of(partial(start_redis, release="redis8", options=OPTIONS)) as redis:
            title = "One writer: on, Redis 8 with WAIT 1"
            compare(plan, title, "1.3", Case(on, WRITE, 1), Case(redis, WRITE_AND_WAIT, 1))
        for title, workload in ("50 readers", READ), ("50 readers, pipelined", PIPELINED_READ):
            compare(plan, f"{title}: on, off", "1.0", Case(on, workload), Case(off, workload))
        if plan.before is not None:
            with group_of(partial(start, tree=plan.before)) as before:
                for workload in WRITE, SET, READ:
                    title = f"{workload.name}: off, before"
                    compare(plan, title, "1.0", Case(off, workload), Case(before, workload))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seconds", type=float, default=0.7, help="length of each run")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="runs of each case")
    parser.add_argument("--failovers", type=int, default=3, help="of each kind of group")
    parser.add_argument("--workers", type=int, default=1, help="of each server")
    parser.add_argument("--shards", type=int, default=1, help="of each server")
    parser.add_argument("--before", type=Path, help="a built tree to compare with")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        generator = compiled("scripted_load.c", Path(folder))
        before = options.before and options.before.resolve()
        plan = Plan(generator, options.seconds, options.rounds, [], before)
        run(plan, options.workers, options.shards)
    if options.failovers:
        compare_failovers(options.failovers)


if __name__ == "__main__":
    main()
