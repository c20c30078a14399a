"""Formats the benchmark of throughput by CPU count as tables and a plot.

Results from real CPUs are kept apart from those from emulated CPUs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import geometric_mean, median, mode
from typing import Any, Final

from bench.macro import plot
from bench.macro.emulation import BACKGROUND, CHECK_CPUS, DEFAULT, FIXED, REFERENCE
from bench.macro.load import CLIENTS
from bench.macro.throughput import table

Sample = dict[str, Any]

PLOTTED_CLIENTS: Final = 256
RATIO_MIN: Final = 0.001
EMULATED: Final = """\
**These figures are emulated on [virtual cores](#scaling), not measured.** Each cell has the
throughput as a ratio to Redis, and the workers+shards that ran."""
CAPPED: Final = """\
† The server had more processes than CPUs, and used more CPU time than such a machine has. Its rate
is scaled down to that time."""


class Report:
    """Formats the results of the benchmark that measures throughput by CPU count.

    The results may cover only some CPU counts and workloads.
    """

    def __init__(self, swept: dict[str, Any]) -> None:
        self._swept = swept
        self._labels: dict[str, str] = swept["labels"]
        self._measured: list[Sample] = swept["measured"]
        self._emulated: list[Sample] = swept["emulated"]
        self._workloads = _distinct(self._emulated, "workload")
        self._clients = sorted(_distinct(self._emulated, "clients"))
        ours = [cell for cell in self._emulated if cell["row"] != REFERENCE]
        self._cpus = sorted(_distinct(ours, "cpus"))

    def markdown(self) -> str:
        swept, machine = self._swept, self._swept["machine"]
        rounds = "One round" if swept["rounds"] == 1 else f"Medians of {swept['rounds']} rounds"
        parts = [
            f"{machine['cpu']}, {swept['cpus']} CPUs, commit {machine['commit']}. {rounds}. "
            f"Redis is {self._labels[REFERENCE]} without I/O threads, unless stated."
        ]
        if self._measured:
            parts += [
                "Measured operations per second, with the server and the load on separate CPUs.",
                self._measured_table(),
            ]
        else:
            parts.append(
                "This machine is too small to give the server and the load separate CPUs, so "
                "neither scaling nor I/O threads were measured."
            )
        if reason := swept.get("not_emulated"):
            parts.append(f"Nothing was emulated: {reason}.")
        if self._cpus:
            parts.append(f"{EMULATED} This run covers {self._coverage()}.")
            parts += map(self._emulated_table, self._clients)
            parts += [CAPPED] * any(cell["is_capped"] for cell in self._emulated)
            parts.append(self._check())
        return "\n\n".join(parts)

    def svg(self) -> str:
        """Return an SVG plot of throughput by CPU count, or "" if there are fewer than two counts.

        It shows the results from real CPUs if there are enough, and otherwise the emulated ones.
        """
        if len(sizes := sorted(_distinct(self._measured, "cpus"))) > 1:
            samples, rows, method, title = self._measured, list(self._labels), "measured", ""
        elif len(sizes := self._cpus) > 1:
            clients = min(self._clients, key=lambda count: abs(count - PLOTTED_CLIENTS))
            samples = _where(self._emulated, clients=clients)
            samples += [one | {"cpus": n} for one in _where(samples, row=REFERENCE) for n in sizes]
            rows, method, title = [DEFAULT, FIXED, REFERENCE], "emulated", f", {_clients(clients)}"
        else:
            return ""
        panels = []
        for name in _distinct(samples, "workload"):
            lines = []
            for row in rows:
                found = [_where(samples, row=row, workload=name, cpus=cpus) for cpus in sizes]
                rates = [_median(one, "rate") for one in found] if all(found) else []
                label = f"{self._labels[row]}, {method}"
                lines.append(plot.Line(label, rates, dashed=method == "emulated"))
            panels.append(plot.Panel(f"{name}, operations/s", list(map(str, sizes)), lines))
        return plot.svg(panels, f"{method.title()} CPUs{title}") if panels else ""

    def _coverage(self) -> str:
        names = self._averaged()
        return (
            f"{_listed(self._cpus)} CPUs, {_listed(self._clients)} clients, and "
            f"{len(names)} workload{'s' * (len(names) != 1)}"
        )

    def _measured_table(self) -> str:
        def cell(samples: Sequence[Sample]) -> str:
            if not samples:
                return "failed"
            shape = mode(one["shape"] for one in samples)
            return _rate(_median(samples, "rate")) + f" ({shape})" * bool(shape)

        rows = []
        for name in _distinct(self._measured, "workload"):
            for cpus in _distinct(self._measured, "cpus"):
                if found := _where(self._measured, workload=name, cpus=cpus):
                    cells = (cell(_where(found, row=row)) for row in self._labels)
                    rows.append([name, str(cpus), str(found[0]["clients"]), *cells])
        return table(["Workload", "CPUs", "Clients", *self._labels.values()], rows)

    def _emulated_table(self, clients: int) -> str:
        columns = [(row, cpus) for cpus in self._cpus for row in (DEFAULT, FIXED)]
        rows = []
        for name in self._workloads:
            redis = _where(self._emulated, row=REFERENCE, workload=name, clients=clients)
            cells = (self._cell(row, cpus, clients, name) for row, cpus in columns)
            rows.append([name, _rate(redis[0]["rate"]) if redis else "failed", *cells])
        ratios = (self._ratios(row, cpus, clients) for row, cpus in columns)
        means = (f"**{geometric_mean(one):.2f}**" if one else "-" for one in ratios)
        rows.append([f"**Geometric mean of {len(self._averaged())}**", "", *means])
        header = [f"{cpus} CPUs, {row}" for row, cpus in columns]
        return table([f"Emulated, {_clients(clients)}", "Redis, per second", *header], rows)

    def _cell(self, row: str, cpus: int, clients: int, workload: str) -> str:
        if not (ratio := self._ratio(row, cpus, clients, workload)):
            return "failed"
        (cell,) = _where(self._emulated, row=row, cpus=cpus, clients=clients, workload=workload)
        return f"{ratio:.2f}{'†' * cell['is_capped']} ({cell['shape']})"

    def _ratio(self, row: str, cpus: int, clients: int, workload: str) -> float:
        """Return shardis's throughput on `cpus` emulated CPUs, divided by Redis's.

        `row` is the shardis configuration, "default" or "fixed". Return 0 if either run failed.
        """
        cells = _where(self._emulated, clients=clients, workload=workload)
        ours, redis = _where(cells, row=row, cpus=cpus), _where(cells, row=REFERENCE)
        if not (ours and redis):
            return 0.0
        return max(float(ours[0]["rate"] / max(redis[0]["rate"], 1)), RATIO_MIN)

    def _averaged(self) -> list[str]:
        """Return the names of the workloads that the report's averages include.

        A workload's background clients are listed in the tables as a separate workload, which is
        left out here.
        """
        return [name for name in self._workloads if not name.endswith(BACKGROUND)]

    def _ratios(self, row: str, cpus: int, clients: int) -> list[float]:
        """Return shardis's throughput divided by Redis's for each workload, ready for averaging.

        `row` is the shardis configuration, "default" or "fixed". Return [] if any run failed.
        """
        ratios = [self._ratio(row, cpus, clients, name) for name in self._averaged()]
        return ratios if all(ratios) else []  # leaving out a failure would inflate the mean

    def _check(self) -> str:
        samples, rows = self._swept["check"], []
        for name in _distinct(samples, "workload"):
            found = [
                _where(samples, workload=name, method=method, row=row)
                for method in ("measured", "emulated")
                for row in (FIXED, REFERENCE)
            ]
            if all(found):
                times = [_median(one, "cpu_us") for one in found]
                real, emulated = times[0] / times[1], times[2] / times[3]
                rows.append([name, f"{real:.2f}", f"{emulated:.2f}", f"{emulated / real - 1:+.0%}"])
        if not rows:
            return "The emulation was not checked against real cores in this run."
        return (
            f"The emulation is checked against {CHECK_CPUS} real cores, with the fixed shape and "
            f"{CLIENTS} clients. Cells show CPU time per operation, as a ratio to Redis.\n\n"
        ) + table(["Workload", "Measured", "Emulated", "Difference"], rows)


def _where(samples: Iterable[Sample], **fields: object) -> list[Sample]:
    return [one for one in samples if fields.items() <= one.items()]


def _distinct(samples: Iterable[Sample], field: str) -> list[Any]:
    return list(dict.fromkeys(one[field] for one in samples))


def _median(samples: Iterable[Sample], field: str) -> float:
    return float(median(one[field] for one in samples))


def _listed(counts: Sequence[int]) -> str:
    *others, last = (f"{count:,}" for count in counts)
    return f"{', '.join(others)} and {last}" if others else last


def _clients(count: int) -> str:
    return f"{count:,} client{'s' * (count != 1)}"


def _rate(per_second: float) -> str:
    return f"{per_second / 1000:,.{0 if per_second >= 10_000 else 1}f}k"
