"""Formats the results of the data type scenarios as tables."""

from __future__ import annotations

from typing import Any

from bench.macro.targets import (
    BASELINE,
    LOGGED,
    MEMORY_RATIO_MAX,
    SCRIPTS,
    SEVERAL_KEYS,
    TYPES,
    Goal,
)
from bench.macro.throughput import Throughput, table

MEMORY_FIELDS = {"used": "used_memory", "rss": "RSS"}


def memory(result: dict[str, Any]) -> str:
    """Format tables that compare each server's memory growth per dataset with redis-server's.

    A line under each table says whether all ratios are within MEMORY_RATIO_MAX.
    """
    base = result["measured"].get(BASELINE, {})
    parts = []
    for row in result["rows"]:
        if row == BASELINE:
            continue
        header = [row]
        for name in MEMORY_FIELDS.values():
            header += [f"{name} MB", "redis-server MB", "ratio"]
        cells, over = [], []
        for dataset, theirs in base.items():
            own = result["measured"].get(row, {}).get(dataset)
            line = [dataset]
            for field, name in MEMORY_FIELDS.items():
                if own is None:
                    line += ["failed", f"{theirs[field] / 1e6:.1f}", "-"]
                    over.append(f"{dataset} ({name}): failed")
                    continue
                ratio = own[field] / theirs[field]
                line += [f"{own[field] / 1e6:.1f}", f"{theirs[field] / 1e6:.1f}", f"{ratio:.3f}"]
                if ratio > MEMORY_RATIO_MAX:
                    over.append(f"{dataset} ({name}): {ratio:.3f}")
            cells.append(line)
        verdict = f"**missed** ({'; '.join(over)})" if over else "**must**"
        parts.append(
            table(header, cells)
            + f"\n\n- {row}, each at most {MEMORY_RATIO_MAX:.2f} of redis-server: {verdict}"
        )
    return "Growth by the data, each loaded into a fresh server.\n\n" + "\n\n".join(parts)


class Cases:
    """Compares each server's throughput with redis-server's, for each benchmarked command."""

    def __init__(self, result: dict[str, Any]) -> None:
        self.figures = Throughput(result)
        self.commands: dict[str, str] = result["commands"]
        self.rows = [row for row in result["rows"] if row != BASELINE]
        self.broken: dict[str, dict[str, str]] = result["broken"]

    def ratio(self, row: str, depth: int, case: str) -> float | None:
        broken = row in self.figures.failed or case in self.broken.get(row, {})
        return None if broken else self.figures.ratio(row, depth, case)

    def cell(self, row: str, depth: int, case: str) -> list[str]:
        """Return three table cells: redis-server's rate, the server `row`'s rate, and their ratio.

        The rates are for `case` at pipeline depth `depth`, in thousands of commands per second.
        """
        ratio = self.ratio(row, depth, case)
        base = self.figures.median(BASELINE, depth, case, "rps")
        own = self.figures.median(row, depth, case, "rps")
        if ratio is None or base is None or own is None:
            return ["-", "-", "failed"]
        return [f"{base / 1e3:,.1f}", f"{own / 1e3:,.1f}", f"{ratio:.2f}"]

    def verdicts(self, goals: dict[int, Goal]) -> list[str]:
        """Return a line for each server and pipeline depth, naming the cases that are too slow.

        `goals` gives, for each depth, the required and the target throughput ratio to Redis.
        """
        lines = []
        for row in self.rows:
            for depth, goal in goals.items():
                if depth not in self.figures.depths:
                    continue
                ratios = {case: self.ratio(row, depth, case) for case in self.commands}
                low = sorted(
                    (ratio or 0.0, case)
                    for case, ratio in ratios.items()
                    if ratio is None or ratio < goal.must
                )
                reached = sum(r is not None and r >= goal.target for r in ratios.values())
                shown = ", ".join(f"{case} {ratio:.2f}" for ratio, case in low)
                verdict = f"**missed** by {len(low)}: {shown}" if low else "**must**"
                if reached == len(ratios):
                    verdict = "**target**"
                lines.append(
                    f"- {row}, P={depth}, must {goal.must:.2f}, target {goal.target:.2f}: "
                    f"{reached} of {len(ratios)} at the target; {verdict}"
                )
        return lines

    def failures(self) -> list[str]:
        return [
            f"- {row}, {case}: {why}"
            for row in self.broken
            for case, why in self.broken[row].items()
        ]


def by_depth(result: dict[str, Any], goals: dict[int, Goal]) -> str:
    """Return a Markdown report of each test case's throughput at each pipeline depth.

    After the tables, the report lists each case's commands, and says whether the `goals` were met.
    `goals` is keyed by depth.
    """
    cases = Cases(result)
    parts = []
    for row in cases.rows:
        header = [row]
        for depth in cases.figures.depths:
            header += [f"P={depth} redis-server k/s", "own k/s", "ratio"]
        lines = []
        for case in cases.commands:
            line = [case]
            for depth in cases.figures.depths:
                line += cases.cell(row, depth, case)
            lines.append(line)
        parts.append(table(header, lines))
    commands = "\n".join(f"- {case}: `{command}`" for case, command in cases.commands.items())
    verdicts = "\n".join([*cases.verdicts(goals), *cases.failures()])
    return "\n\n".join([*parts, commands, verdicts])


def types(result: dict[str, Any]) -> str:
    return by_depth(result, TYPES)


def several_keys(result: dict[str, Any]) -> str:
    return by_depth(result, SEVERAL_KEYS)


def logged(result: dict[str, Any]) -> str:
    return by_depth(result, LOGGED[result["scenario"]])


def scripts(result: dict[str, Any]) -> str:
    return by_depth(result, SCRIPTS)


def big_zset(result: dict[str, Any]) -> str:
    return by_depth(result, dict.fromkeys(result["options"]["depths"], Goal(1.0, 1.0)))
