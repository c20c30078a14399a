"""Measures how throughput scales with the number of CPUs, using emulated (virtual) cores.

To check the emulation's accuracy, it also compares two emulated cores with two real ones.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.macro import overview, servers, virtual_cores
from bench.macro.load import CLIENTS
from bench.macro.scenarios import Options, say, session
from bench.macro.servers import Server, ServerFailed, Variant
from bench.macro.virtual_cores import Machine, Prefix, Tools
from bench.macro.workloads import Workload

CPU_COUNTS: Final = (2, 4, 8, 16)
CLIENT_COUNTS: Final = (1, 16, 256, 1024)
CHECK_CPUS: Final = 2
CHECKED: Final = ("cache", "cache-p16", "x-mget10", "x-rename", "x-lua-queue")
DEFAULT, FIXED, REFERENCE = "default", "fixed", "reference"
BACKGROUND: Final = ", the queue"
"""Appended to a workload's name to label the rate of its background clients."""


@dataclass(frozen=True, slots=True)
class Selection:
    cpus: Sequence[int]
    clients: Sequence[int]
    workloads: Sequence[Workload]


def sweep(selection: Selection, options: Options, reference: str) -> dict[str, Any]:
    """Benchmark shardis on each number of emulated CPUs in `selection`, and Redis on one.

    `reference` is the Redis release, such as "redis8". The result also has a comparison with real
    CPUs, if one was possible (see `Emulation.check`).
    """
    if reason := virtual_cores.obstacle():
        say(f"nothing is emulated: {reason}")
        return {"emulated": [], "check": [], "not_emulated": reason, "failed": {}}
    with tempfile.TemporaryDirectory() as folder:
        emulation = Emulation(Tools.build(Path(folder)), options, reference)
        emulation.run(REFERENCE, 1, selection.workloads, selection.clients)
        for cpus in selection.cpus:
            emulation.run(FIXED, cpus, selection.workloads, selection.clients)
            # Start a new server for each workload, because `shards auto` adapts to earlier load.
            for workload in selection.workloads:
                emulation.run(DEFAULT, cpus, [workload], selection.clients)
        plain = [one for one in selection.workloads if not one.background]
        check = emulation.check([one for one in plain if one.name in CHECKED] or plain[:1])
    return {"emulated": emulation.cells, "check": check, "failed": emulation.failed}


class Emulation:
    """Estimates the throughput that a server would reach on a machine with more CPUs.

    It runs each server process on a virtual clock, as if the process had a CPU to itself.
    """

    def __init__(self, tools: Tools, options: Options, reference: str) -> None:
        self._tools = tools
        self._options = options
        self._reference = reference
        # One result per server, CPU count, workload and client count.
        self.cells: list[dict[str, Any]] = []
        self.failed: dict[str, str] = {}

    def run(
        self, row: str, cpus: int, workloads: Sequence[Workload], client_counts: Sequence[int]
    ) -> None:
        """Start a server on `cpus` virtual CPUs, and run each workload with each client count.

        `row` selects the server: DEFAULT (`shards auto`), FIXED (a fixed shard count) or REFERENCE
        (Redis).
        """
        name = f"{row} on {cpus} virtual CPUs ({', '.join(one.name for one in workloads)})"
        with self._noting_failure(name), self._machine(row, cpus) as machine:
            for workload in workloads:
                machine.prepare(workload)
                for clients in client_counts:
                    began = time.monotonic()
                    cells = self._cells(machine, cpus, workload, clients)
                    self.cells += ({"row": row, **cell} for cell in cells)
                    say(
                        f"emulated: {cells[0]['shape'] or 'Redis'} ({row}) on {cpus} CPUs, "
                        f"{workload.name}, {clients} clients: {cells[0]['rate']:,}/s "
                        f"({time.monotonic() - began:.1f} s)"
                    )

    def _cells(
        self, machine: Machine, cpus: int, workload: Workload, clients: int
    ) -> list[dict[str, Any]]:
        machine.adapt(workload, clients)
        outcomes = [machine.measure(workload, clients) for _ in range(self._options.rounds)]
        shape = overview.shape(machine.server)
        used = median(one.cpus_used for one in outcomes)
        # Each process gets its own virtual core, so together they can use more CPU time than
        # `cpus` CPUs provide. In that case, scale the rate down.
        is_capped = bool(shape) and sum(map(int, shape.split("+"))) > cpus and used > cpus
        rates = {workload.name: median(one.rate for one in outcomes)}
        if workload.background:
            rates[workload.name + BACKGROUND] = median(one.background_rate for one in outcomes)
        cell = {"cpus": cpus, "clients": clients, "shape": shape, "is_capped": is_capped}
        scale = cpus / used if is_capped else 1
        return [
            {**cell, "workload": name, "rate": round(rate * scale), "cpus_used": round(used, 2)}
            for name, rate in rates.items()
        ]

    def check(self, workloads: Sequence[Workload]) -> list[dict[str, Any]]:
        """Run `workloads` on both real and emulated CPUs, to show how accurate the emulation is.

        Return samples of the CPU time per operation, for shardis and for Redis. Return [] unless
        this process is pinned to exactly CHECK_CPUS CPUs.
        """
        if len(os.sched_getaffinity(0)) != CHECK_CPUS or not workloads:
            return []
        samples: list[dict[str, Any]] = []
        say("checking the emulation against real cores")
        with self._noting_failure("the check"):
            samples += self._on_real_cores(workloads)
            for row in (FIXED, REFERENCE):
                with self._machine(row, CHECK_CPUS) as machine:
                    for workload in workloads:
                        machine.prepare(workload)
                        for _ in range(self._options.rounds):
                            outcome = machine.measure(workload, CLIENTS)
                            cpu_us = outcome.cpus_used / outcome.rate * 1e6
                            samples.append(_checked(row, workload, "emulated", cpu_us))
        return samples

    def _on_real_cores(self, workloads: Sequence[Workload]) -> Iterator[dict[str, Any]]:
        with session() as opened:
            for row in (FIXED, REFERENCE):
                if not opened.start(Variant(row, "", partial(self._starter(row, CHECK_CPUS), ()))):
                    raise ServerFailed(opened.failed[row])
            for workload in [*workloads] * self._options.rounds:
                for row, server in opened.servers.items():
                    found = overview.measure(self._tools.generator, server, workload, self._options)
                    yield _checked(row, workload, "measured", found["total_us"])

    def _starter(self, row: str, cpus: int) -> Callable[[Prefix], Server]:
        if row == REFERENCE:
            return lambda prefix: servers.start_redis(prefix, self._reference)
        if row == FIXED:
            return lambda prefix: servers.start_fixed(cpus, prefix=prefix)
        return lambda prefix: servers.start_shardis(0, 0, prefix=prefix)

    def _machine(self, row: str, cpus: int) -> AbstractContextManager[Machine]:
        start = self._starter(row, cpus)
        return virtual_cores.emulated(self._tools, cpus, self._options.keys, start)

    @contextmanager
    def _noting_failure(self, name: str) -> Iterator[None]:
        try:
            yield
        except (ServerFailed, OSError) as failure:
            self.failed[name] = str(failure)
            say(f"{name} failed: {failure}")


def _checked(row: str, workload: Workload, method: str, cpu_us: float) -> dict[str, Any]:
    return {"row": row, "workload": workload.name, "method": method, "cpu_us": round(cpu_us, 3)}
