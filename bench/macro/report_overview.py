"""Markdown for the overview scenario: the full tables, and the summary for the README."""

from __future__ import annotations

from collections.abc import Callable
from statistics import median
from typing import Any, Final

from bench.macro import report_scaling
from bench.macro.load import CLIENTS
from bench.macro.scenarios import MEMORY_VALUE_BYTES
from bench.macro.servers import AOF_SUFFIX, DEFAULT
from bench.macro.targets import BASELINE
from bench.macro.throughput import table

HEADLINES: Final = ("cache", "cache-p16", "limiter-lua", "x-mget10", "x-rename", "x-lua-queue")
"""Typical, best and worst cases. The "x-" ones use too many keys to be co-located."""


class Overview:
    """The tables of one result. Servers that failed are left out."""

    def __init__(self, result: dict[str, Any]) -> None:
        self.result = result
        self.labels: dict[str, str] = result["labels"]
        rows = [row for row in result["rows"] if row not in result["failed"]]
        self.with_aof = [row for row in rows if row.endswith(AOF_SUFFIX)]
        self.in_memory = [row for row in rows if row not in self.with_aof]

    def details(self) -> str:
        """Every figure of the run."""
        options = self.result["options"]
        operations = (f"| {name} | {about} |" for name, about in self.result["workloads"].items())
        parts = [
            f"{CLIENTS} clients, {options['keys']:,} keys, medians of {options['rounds']} rounds "
            f"of {options['seconds']} s (seed {options['seed']}).",
            "\n".join(["| Workload | One operation |", "| --- | --- |", *operations]),
            "### Throughput without persistence",
            self._by_workload(self.in_memory, self._throughput),
            "### Throughput with the AOF",
            self._by_workload(self.with_aof, self._throughput),
            "### Latency without persistence",
            "Milliseconds per operation or pipeline, p50 / p99.",
            self._by_workload(self.in_memory, self._latency),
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

    def summary(self) -> str:
        """The default configuration relative to Redis, for the headline workloads."""
        machine = self.result["machine"]
        rows = [
            [
                "Cross-shard " * name.startswith("x-") + about,
                self._ratio(name, "rate"),
                self._ratio(name, "total_us"),
                self._ratio(name, "rate", AOF_SUFFIX),
            ]
            for name, about in self.result["workloads"].items()
            if name in HEADLINES
        ]
        return (
            f"Ratios of {self.labels[DEFAULT]} to {self.labels[BASELINE]}; the numbers in "
            f"parentheses are workers + shards.\nMeasured with {CLIENTS} clients on "
            f"{machine['cores_allowed']} cores ({machine['cpu']}), shared with the load generator."
            "\nHigher throughput and lower CPU time are better.\n\n"
        ) + table(["Workload", "Throughput", "CPU time", "Throughput with AOF"], rows)

    def _values(self, row: str, workload: str, field: str) -> list[float]:
        """One value per round, in order."""
        return [
            sample[field]
            for sample in self.result["samples"]
            if (sample["row"], sample["workload"]) == (row, workload) and field in sample
        ]

    def _ratio(self, workload: str, field: str, suffix: str = "") -> str:
        ours, redis = (self._values(row + suffix, workload, field) for row in (DEFAULT, BASELINE))
        return f"{median(ours) / median(redis):.2f}" if ours and redis else "-"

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
        text = f"**{median(rate) / 1000:.1f}k**"
        if total:
            text += f" {median(total):.1f} µs"
        if workers:
            text += f" ({median(workers):.1f} + {median(shards):.1f})"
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
