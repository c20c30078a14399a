"""Measures mixed traffic with the AOF on emulated CPUs, for each way of sharding."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.macro import machine, overview, virtual_cores
from bench.macro.scenarios import Options, say
from bench.macro.servers import NEWEST, ROOT, Server, ServerFailed, start_redis, start_shardis
from bench.macro.virtual_cores import Prefix, Tools
from bench.macro.workloads import Workload

CPUS: Final = 8
CLIENTS: Final = 128
LOAD_SECONDS: Final = 0.5
# The emulation does not model threads, so nothing calls fsync.
AOF: Final = ("--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0")
REDIS, ONE, DEFAULT, ADDED, FOUR = "redis", "one", "default", "added", "four"
SHAPES: Final = {ONE: (7, 1), DEFAULT: (0, 0), ADDED: (7, 1), FOUR: (4, 4)}
"""The workers and shards at the start. ADDED then gets ADDED_SHARDS more, under the load."""
ADDED_SHARDS: Final = 2


def mixed(options: Options, workloads: Sequence[Workload]) -> dict[str, Any]:
    """Run each workload on new servers, in interleaved rounds. Raises ServerFailed."""
    if reason := virtual_cores.obstacle():
        raise ServerFailed(reason)
    part: dict[str, Any] = {"machine": machine.describe(), "rounds": options.rounds, "samples": []}
    part["workloads"] = {workload.name: workload.about for workload in workloads}
    with tempfile.TemporaryDirectory() as folder:
        tools = Tools.build(Path(folder))
        for workload in workloads:
            say(workload.name)
            part["samples"] += _samples(tools, workload, options)
    return {"mixed": part, "failed": {}}


def add_shards(generator: Path, server: Server, count: int, workload: Workload, keys: int) -> str:
    """Run `shardctl shards add` beside the workload, and return its output."""
    command = sys.executable, "-m", "shardctl", "shards", "add", str(count), "-p", str(server.port)
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(subprocess.run, command, cwd=ROOT, capture_output=True, text=True)
        while not adding.done():
            overview.drive_script(
                generator, server, LOAD_SECONDS, keys, workload.commands, 16, workload.depth
            )
    if (done := adding.result()).returncode:
        raise ServerFailed(f"shards add failed: {done.stderr}")
    return str(done.stdout + done.stderr)


def _start(row: str, prefix: Prefix) -> Server:
    if row == REDIS:
        return start_redis(prefix, NEWEST, AOF)
    return start_shardis(*SHAPES[row], *AOF, prefix=prefix)


def _samples(tools: Tools, workload: Workload, options: Options) -> Iterator[dict[str, Any]]:
    with ExitStack() as stack:
        machines = {}
        for row in (REDIS, *SHAPES):
            emulated = virtual_cores.emulated(tools, CPUS, options.keys, partial(_start, row))
            one = machines[row] = stack.enter_context(emulated)
            one.prepare(workload)
            one.adapt(workload, CLIENTS)
            if row == ADDED:
                add_shards(tools.generator, one.server, ADDED_SHARDS, workload, options.keys)
        for one in machines.values():  # a split has left its server with more keys than the rest
            one.prepare(workload)
        for _ in range(options.rounds):
            for row, one in machines.items():
                outcome = one.measure(workload, CLIENTS)
                yield {
                    "row": row,
                    "workload": workload.name,
                    "shape": overview.shape(one.server),
                    "rate": round(outcome.rate * min(1, CPUS / outcome.cpus_used)),
                    "cpu_us": round(outcome.cpus_used / outcome.rate * 1e6, 1),
                }
