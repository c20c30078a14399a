"""Measures whether `shards auto` ever leaves a server worse off than one shard would.

    python -m bench.adaptation [--ballast 2000000] [--nginx PROGRAM --nchan MODULE]

Every workload follows every other. The first one matters only through the directory that it
leaves, so workloads that leave the same shard count and key groups share a column. One more column
starts from a forced split, as an earlier release may have left it. A cell has the CPU time per
operation and the throughput, as ratios to `--shards 1`, 30 ticks after the change of load. A
resize that is still running then is awaited, and the cell says how late it ended.

Exits with 1 if a cell costs over 1.5 times as much without a higher throughput.
"""

from __future__ import annotations

import argparse
import json
import os
import runpy
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.macro import overview, process, servers
from bench.macro.servers import Server
from bench.macro.workloads import SCRIPTED, WORKLOADS, Workload
from bench.nchan import publishing
from protocol import knobs
from shardctl.common.client import Client, Target

ADAPT_TICKS: Final = 30
TRIAL_TICKS: Final = 10
COST_MAX: Final = 1.5
CLIENTS: Final = 50
KEYS: Final = 100_000
FORCED: Final = "already split"

BUSY = "local n=0 for i=1,20000 do n=n+i end return redis.call('incr',KEYS[1])"
WITHOUT_KEYS = (
    "local k='{c:'..ARGV[1]..'}' redis.call('hset',k,'last',1) return redis.call('incr',k..'n')"
)
LINKS = (
    "local k=KEYS[1] for i=1,40 do local p=redis.call('get',k) "
    "if not p then p='p:'..(k:sub(3)*31+7)%5003 redis.call('set',k,p) end k=p end"
)
DEMANDING: Final = (
    Workload("busy-lua", "Saturates the shard even on two CPUs", (f'EVAL "{BUSY}" 1 c:@a',)),
    Workload("lua-without-keys", "Builds its keys from ARGV", (f'EVAL "{WITHOUT_KEYS}" 0 @a',)),
    Workload("x-lua-links", "Follows 40 parent links", (f'EVAL "{LINKS}" 1 p:@a',)),
)

Drive = Callable[[float], float]
"""Runs a load for some seconds, and returns the number of operations."""
Application = Callable[[Server], AbstractContextManager[Drive]]


def scripted(generator: Path, workload: Workload, server: Server) -> AbstractContextManager[Drive]:
    def drive(seconds: float) -> float:
        # In turns, so that the CPU time can be divided by a fixed mix of operations.
        scripts = filter(None, (workload.commands, workload.background))
        run = partial(overview.drive_script, generator, server, keys=KEYS, clients=CLIENTS)
        share = seconds / (2 if workload.background else 1)
        return sum(run(seconds=share, commands=one, depth=workload.depth)[0] for one in scripts)

    overview.fill(server, workload, KEYS)
    return nullcontext(drive)


def call(server: Server, *commands: tuple[str, ...]) -> Any:
    with Client(Target("127.0.0.1", server.port, timeout_seconds=600)) as client:
        return [client.call_patiently(*command) for command in commands][-1]


def shape_of(server: Server) -> dict[str, Any]:
    found = json.loads(call(server, ("SHARDIS", "SHARDS")))
    groups = call(server, ("CONFIG", "GET", "key-group"))[1]
    return {**found["shape"], "shards": found["shards"], "groups": groups}


@dataclass
class Matrix:
    options: argparse.Namespace
    folder: Path
    single: Server = field(init=False)  # the reference, with one shard

    @contextmanager
    def started(self, shards: int, data: Path | None = None) -> Iterator[Server]:
        """Run a server on a copy of the directory `data`, or else on new ballast in database 1."""
        with tempfile.TemporaryDirectory(dir=self.folder) as directory:
            if data is not None:
                shutil.copytree(data, directory, dirs_exist_ok=True)
            tick = f"{os.environ.get(knobs.VARIABLE, '')},shape-tick-ms={self.options.tick_ms}"
            flags = "--dir", directory, "--enable-debug-command", "local"
            prefix = "env", f"{knobs.VARIABLE}={tick}"
            server = servers.start_shardis(0, shards, *flags, prefix=prefix)
            try:
                if data is None:
                    call(server, ("SELECT", "1"), ("DEBUG", "POPULATE", str(self.options.ballast)))
                call(server, ("FLUSHDB", "SYNC"))
                yield server
            finally:
                server.stop()

    def keep(self, server: Server) -> Path:
        """Save the server's ballast and shape in a new directory."""
        directory = call(server, ("FLUSHDB", "SYNC"), ("SAVE",), ("CONFIG", "GET", "dir"))[1]
        kept = tempfile.mkdtemp(dir=self.folder)
        return Path(shutil.copytree(directory, kept, dirs_exist_ok=True))

    def cell(self, application: Application, server: Server) -> tuple[bool, str]:
        """Let `server` adapt. Return whether it meets the target, and the cell's text."""
        with application(server) as drive:
            drive(ADAPT_TICKS * self.options.tick_ms / 1000)
            seconds = self.finish_resizing(server, drive)
            late = f", {seconds:.0f} s late" * (seconds >= 1)
            if shape_of(server)["shards"] == 1:  # nothing to compare but noise
                return True, f"1 shard{late}"
            call(single := self.single, ("FLUSHDB", "SYNC"))
            with application(single) as drive_single:
                drive_single(self.options.seconds)
                pairs = [
                    (self.measure(server, drive), self.measure(single, drive_single))
                    for _ in range(self.options.rounds)
                ]
        cost, rate = (median(ours[at] / one[at] for ours, one in pairs) for at in (0, 1))
        text = f"{cost:.2f}, {rate:.2f} ({shape_of(server)['shards']} shards{late})"
        return cost <= COST_MAX or rate > 1, text

    def finish_resizing(self, server: Server, drive: Drive) -> float:
        """Wait for a resize, and for the merge if its trial fails. Return the seconds taken."""
        began = ended = time.monotonic()
        while shape_of(server)["resizing"]:
            drive(0.2)
            ended = time.monotonic()
            if (shape := shape_of(server))["shards"] > 1 and not shape["resizing"]:
                drive(TRIAL_TICKS * self.options.tick_ms / 1000)
        return ended - began

    def measure(self, server: Server, drive: Drive) -> tuple[float, float]:
        """Return the CPU time per operation, and the number of operations."""
        before = sum(map(process.own_cpu_seconds, overview.roles(server)))
        count = drive(self.options.seconds)
        return (sum(map(process.own_cpu_seconds, overview.roles(server))) - before) / count, count

    def run(self, applications: dict[str, Application]) -> bool:
        cells: dict[str, list[tuple[bool, str]]] = {name: [] for name in applications}
        columns: dict[tuple[int, str], tuple[list[str], Path]] = {}

        def fill(name: str, server: Server) -> None:
            shards = shape_of(server)["shards"]
            cells[name].append(self.cell(applications[name], server))
            print(f"{name}, from {shards}: {cells[name][-1][1]}", file=sys.stderr)

        with self.started(0) as server:
            new = self.keep(server)
            first = 1, shape_of(server)["groups"]
            columns[first] = ["a new server"], new
            call(server, ("DEBUG", "RESHAPE", str(max(shape_of(server)["max"], 2))))
            columns[0, ""] = [FORCED], self.keep(server)
        for name in applications:
            with self.started(0, new) as server:
                fill(name, server)
                shape = shape_of(server)
                if (state := (shape["shards"], shape["groups"])) not in columns:
                    columns[state] = [], self.keep(server)
                columns[state][0].extend([name] * (state != first))
        titles = [", ".join(names) for names, _ in columns.values()]
        titles[0] += ", or any other workload"
        print("| Workload, after: | " + " | ".join(titles) + " |")
        print("| ---" * (len(titles) + 1) + " |")
        for _, data in list(columns.values())[1:]:
            waiting = list(applications)
            while waiting:
                # A server goes on to the next workload as long as it has the column's shape.
                with self.started(0, data) as server:
                    shards = shape_of(server)["shards"]
                    while waiting and shape_of(server)["shards"] == shards:
                        name = waiting.pop(0)
                        call(server, ("FLUSHDB", "SYNC"))
                        fill(name, server)
                        if shards == 1:  # a veto would put off the next one's split
                            break
        for name, row in cells.items():
            texts = (text if is_met else f"**{text}**" for is_met, text in row)
            print(f"| {name} | " + " | ".join(texts) + " |")
        return all(is_met for row in cells.values() for is_met, _ in row)


def workloads_in(path: str) -> Iterator[Workload]:
    for name, (depth, commands, *beside) in runpy.run_path(path)["WORKLOADS"].items():
        background = tuple(beside[0]) if beside else ()
        yield Workload(name, "", tuple(commands), depth, background=background)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--ballast", type=int, default=1000, help="unrelated keys in another database")
    add("--tick-ms", type=int, default=1000, help="below 1000, the policy runs faster")
    add("--seconds", type=float, default=0.2, help="of each measurement")
    add("--rounds", type=int, default=7)
    add("--cases", help="workload names, separated by commas")
    add("--workloads", action="append", help="a file with WORKLOADS = {name: (depth, commands)}")
    add("--generator", type=Path, help="a program to use instead of scripted_load.c")
    add("--nginx", type=Path, help="adds real Nchan as a workload")
    add("--nchan", type=Path, default=Path("/usr/lib/nginx/modules/ngx_nchan_module.so"))
    options = parser.parse_args()
    given = [one for path in options.workloads or () for one in workloads_in(path)]
    with tempfile.TemporaryDirectory() as folder:
        generator = options.generator or servers.compiled("scripted_load.c", Path(folder))
        applications: dict[str, Application] = {
            one.name: partial(scripted, generator, one)
            for one in (*DEMANDING, *(given or (*WORKLOADS, *SCRIPTED)))
        }
        if options.nginx:
            applications["nchan"] = partial(publishing, options.nginx, options.nchan)
        if options.cases:
            applications = {name: applications[name] for name in options.cases.split(",")}
        matrix = Matrix(options, Path(folder))
        with matrix.started(1) as matrix.single:
            return 0 if matrix.run(applications) else 1


if __name__ == "__main__":
    sys.exit(main())
