"""Sweeps the number of workers and shards, and projects throughput from their CPU time.

The projection gives each process a core of its own, so the busier kind of process sets the limit:
N workers and N shards serve N / max(worker time, shard time) commands per second.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

from bench.macro import overview, plot, scenarios
from bench.macro.load import CLIENTS
from bench.macro.servers import STANDARD, Variant, compiled, shardis
from bench.macro.targets import BASELINE
from bench.macro.throughput import table
from bench.macro.workloads import WAIT, WORKLOADS, Workload

CASES = [one for one in WORKLOADS if one.name in ("cache", "cache-p16", "x-mget10")]
SIZES = (1, 2, 4, 8, 16, 32)
SIZE_ALWAYS_MEASURED = 8


def shapes(cores: int) -> dict[int, Variant]:
    """N+N, up to 8+8 or as far as the machine has cores."""
    return {n: shardis(n, n) for n in SIZES if n <= max(SIZE_ALWAYS_MEASURED, cores // 2)}


def sweep(options: scenarios.Options, workloads: Sequence[Workload]) -> dict[str, Any]:
    """Measure Redis and every shape in interleaved rounds. Figures are per command."""
    cores = len(os.sched_getaffinity(0))
    order, variants, samples = random.Random(options.seed), shapes(cores), []
    sizes = {variant.name: size for size, variant in variants.items()}
    with tempfile.TemporaryDirectory() as folder, scenarios.session() as session:
        program = compiled("scripted_load.c", Path(folder))
        for variant in (*(one for one in STANDARD if one.name == BASELINE), *variants.values()):
            session.start(variant)
        for workload in [*workloads] * options.rounds:
            scenarios.say(f"scaling: {workload.name}")
            for name in order.sample(list(session.servers), len(session.servers)):
                run = (program, session.servers[name], workload, options, sizes.get(name, 1))
                if (sample := session.attempt(name, overview.measure, *run)) is not None:
                    samples.append({"row": name, **_per_command(sample, workload)})
    return {
        "cores": cores,
        "sizes": {name: size for name, size in sizes.items() if name not in session.failed},
        "workloads": [workload.name for workload in workloads],
        "samples": samples,
        "failed": session.failed,
    }


def _per_command(sample: dict[str, float], workload: Workload) -> dict[str, Any]:
    commands = sum(command != WAIT for command in workload.commands)
    times = {name: value / commands for name, value in sample.items() if name.endswith("_us")}
    return {"workload": workload.name, "rate": sample["rate"] * commands, **times}


@dataclass(frozen=True, slots=True)
class Shape:
    """The medians of one workload with `size` workers and as many shards."""

    size: int
    rate: float
    workers_us: float
    shards_us: float

    @property
    def label(self) -> str:
        return f"{self.size}+{self.size}"

    @property
    def projected(self) -> float:
        return self.size * 1e6 / max(self.workers_us, self.shards_us)


class Report:
    """The table and the plot of a sweep."""

    def __init__(self, swept: dict[str, Any]) -> None:
        self._swept = swept

    def markdown(self) -> str:
        cores = self._swept["cores"]
        rows = [
            [
                *(workload, one.label, f"{one.workers_us:.2f}", f"{one.shards_us:.2f}"),
                *(f"{one.rate / 1000:,.0f}k", f"{one.projected / 1000:,.0f}k", str(2 * one.size)),
            ]
            for workload in self._swept["workloads"]
            for one in self._shapes(workload)
        ]
        header = ["Workload", "Workers + shards", "Worker µs/command", "Shard µs/command"]
        header += ["Measured commands/s", "Projected commands/s", "Cores assumed"]
        return (
            f"This machine has {cores} cores, shared with the load of {CLIENTS} clients per "
            f"worker. **Scaling beyond {cores} cores is projected, not measured.**\n"
            "The projection is N / max(worker time, shard time) for N workers and N shards. It "
            "assumes a core for each process,\nevenly spread keys, enough clients and unchanged "
            "CPU time per command. It ignores the network, memory bandwidth\nand waiting between "
            "processes, so real throughput may differ widely.\n\n"
        ) + table(header, rows)

    def svg(self) -> str:
        panels = []
        for workload in self._swept["workloads"]:
            found = self._shapes(workload)
            measured = f"shardis, measured on {self._swept['cores']} cores"
            projected = "shardis, projected with a core per process"
            lines = [
                plot.Line(measured, [one.rate for one in found]),
                plot.Line(projected, [one.projected for one in found], dashed=True),
            ]
            if BASELINE not in self._swept["failed"]:
                redis = self._median(BASELINE, workload, "rate")
                lines.append(plot.Line("Redis, measured", [redis] * len(found)))
            panels.append(
                plot.Panel(f"{workload}, commands/s", [one.label for one in found], lines)
            )
        return plot.svg(panels, "workers + shards")

    def _shapes(self, workload: str) -> list[Shape]:
        fields = ("rate", "workers_us", "shards_us")
        return [
            Shape(size, *(self._median(row, workload, field) for field in fields))
            for row, size in self._swept["sizes"].items()
        ]

    def _median(self, row: str, workload: str, field: str) -> float:
        return median(
            float(sample[field])
            for sample in self._swept["samples"]
            if (sample["row"], sample["workload"]) == (row, workload)
        )
