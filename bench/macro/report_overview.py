"""Markdown for the overview scenario: the full tables, and the summary for the README."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from statistics import geometric_mean, median
from typing import Any, Final

from bench.macro import overview, report_scaling
from bench.macro.load import CLIENTS
from bench.macro.scenarios import MEMORY_VALUE_BYTES
from bench.macro.servers import AOF_SUFFIX, DEFAULT, FIXED, NEWEST
from bench.macro.throughput import table

RATIOS: Final = {
    "Throughput": ("rate", DEFAULT),
    "CPU time": ("total_us", DEFAULT),
    "Throughput with AOF": ("rate", DEFAULT + AOF_SUFFIX),
}
"""Maps the heading of each ratio column to the sample field and the server that it shows."""


class Overview:
    """Formats the results of the `overview` benchmark scenario as Markdown tables.

    Servers that failed are left out.
    """

    def __init__(self, result: dict[str, Any]) -> None:
        self.result = result
        self.labels: dict[str, str] = result["labels"]
        rows = [row for row in result["rows"] if row not in result["failed"]]
        self.with_aof = [row for row in rows if row.endswith(AOF_SUFFIX)]
        self.in_memory = [row for row in rows if row not in self.with_aof]
        self._ratios = dict(RATIOS)
        if FIXED in rows:
            self._ratios[f"Throughput, {self.labels[FIXED]}"] = ("rate", FIXED)

    def details(self) -> str:
        """Return the Markdown tables for the benchmarks page of the docs.

        They compare each workload with Redis 8, and show memory use, startup time and any results
        by CPU count.
        """
        options = self.result["options"]
        parts = [
            f"{CLIENTS} clients, {options['keys']:,} keys, geometric means of at least "
            f"{options['rounds']} rounds of {options['seconds']} s (seed {options['seed']}).",
            "### Ratios to Redis 8",
            self._all_ratios(),
            "### Memory and startup",
            f"Memory per key is the growth after loading {options['memory_keys']:,} keys with "
            f"16-byte names and {MEMORY_VALUE_BYTES}-byte values.",
            self._footprint(),
        ]
        if "scaling" in self.result:
            parts += [
                "### Scaling results",
                report_scaling.Report(self.result["scaling"]).markdown(),
            ]
        return "\n\n".join(parts)

    def absolute(self) -> str:
        """Return the tables of each server's throughput, CPU time and latency."""
        parts = [
            "Each throughput cell shows **operations per second**, then the server's CPU time per "
            "operation.\nFor shardis, the parentheses split that time into workers + shards.",
            "## Throughput without persistence",
            self._by_workload(self.in_memory, self._throughput),
            "## Throughput with the AOF",
            self._by_workload(self.with_aof, self._throughput),
            "## Latency without persistence",
            "Milliseconds per operation or pipeline, p50 / p99.",
            self._by_workload(self.in_memory, self._latency),
        ]
        return "\n\n".join(parts)

    def summary(self) -> str:
        """Return the README's sentences on the default's ratios to Redis."""
        names, samples = self.result["workloads"], self.result["samples"]
        ratios = {name: self._ratio(name, "rate") for name in names}
        bounds = {name: 1 + overview.margin(samples, name) for name in names}
        faster = sum(ratios[name] > bounds[name] for name in names)
        slower = sum(ratios[name] < 1 / bounds[name] for name in names)
        return (
            f"With {CLIENTS} clients and [light commands](docs/evaluate/benchmarks.md"
            f"#ratios-to-redis-8), the default reaches {self.mean_ratio():.2f} times the "
            f"throughput of {self.labels[NEWEST]} (worst {min(ratios.values()):.2f}).\n"
            f"It is faster in {faster} of {len(names)} workloads and slower in {slower}."
        )

    def mean_ratio(self) -> float:
        """Return the default's throughput as a ratio to Redis, over all workloads."""
        return geometric_mean(self._ratio(name, "rate") for name in self.result["workloads"])

    def _all_ratios(self) -> str:
        names, samples = list(self.result["workloads"]), self.result["samples"]
        rows = []
        for name, about in self.result["workloads"].items():
            margin = overview.margin(samples, name)
            shown = f"{margin:.0%}" if margin < 1 else "-"
            rows.append([f"{name}: {about}", *self._ratio_cells([name]), shown])
        rows.append(["**Geometric mean**", *self._ratio_cells(names), ""])
        return table(["Workload", *self._ratios, "Margin of error"], rows)

    def _values(self, row: str, workload: str, field: str) -> list[float]:
        return overview.values(self.result["samples"], row, workload, field)

    def _ratio(self, workload: str, field: str, row: str = DEFAULT) -> float:
        """Return the metric `field` of the server named `row`, divided by that of Redis.

        Both servers ran `workload` with the same AOF setting. Return 0 if a result is missing.
        """
        reference = NEWEST + AOF_SUFFIX * row.endswith(AOF_SUFFIX)
        ours, redis = (self._values(one, workload, field) for one in (row, reference))
        return geometric_mean(ours) / geometric_mean(redis) if ours and redis else 0

    def _ratio_cells(self, workloads: Sequence[str]) -> list[str]:
        columns = (
            [ratio for name in workloads if (ratio := self._ratio(name, *figure))]
            for figure in self._ratios.values()
        )
        return [f"{geometric_mean(ratios):.2f}" if ratios else "-" for ratios in columns]

    def _by_workload(self, rows: list[str], cell: Callable[[str, str], str]) -> str:
        if not rows:
            return "Not measured."
        body = [[name, *(cell(row, name) for row in rows)] for name in self.result["workloads"]]
        return table(["Workload", *(self.labels[row] for row in rows)], body)

    def _throughput(self, row: str, workload: str) -> str:
        rate, total, workers, shards = (
            self._values(row, workload, field)
            for field in ("rate", "total_us", "workers_us", "shards_us")
        )
        text = f"**{geometric_mean(rate) / 1000:.1f}k**"
        if total:
            text += f" {geometric_mean(total):.1f} µs"
        if workers:
            text += f" ({geometric_mean(workers):.1f} + {geometric_mean(shards):.1f})"
        return text

    def _latency(self, row: str, workload: str) -> str:
        p50, p99 = (median(self._values(row, workload, field)) for field in ("p50_ms", "p99_ms"))
        return f"{p50:.2f} / {p99:.2f}"

    def _footprint(self) -> str:
        figures = (
            ("RSS per key, bytes", "memory", "rss_per_key", 1),
            ("`used_memory` per key, bytes", "memory", "used_per_key", 1),
            ("Memory when empty (PSS), MiB", "startup", "pss_bytes", 2**-20),
            ("Time to first `PONG`, ms", "startup", "ready_seconds", 1000),
            ("Idle CPU, %", "startup", "idle_cpu_percent", 1),
        )
        body = [
            [title, *(f"{self.result[part][row][field] * scale:.1f}" for row in self.in_memory)]
            for title, part, field, scale in figures
        ]
        return table(["", *(self.labels[row] for row in self.in_memory)], body)
