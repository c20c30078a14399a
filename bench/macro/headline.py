"""The README's chart: what was measured on real cores, beside Redis, from the stored results."""

from __future__ import annotations

from collections.abc import Iterator
from html import escape
from statistics import geometric_mean, median
from typing import Any, Final, NamedTuple

from bench import capacity_report
from bench.macro import busy_shards, density, few_clients, overview, report_cache, snapshots
from bench.macro.load import CLIENTS
from bench.macro.report_overview import Overview
from bench.macro.servers import DEFAULT, NEWEST

WIDTH: Final = 760
BARS_LEFT: Final = 330
BARS_WIDTH: Final = 340
BAR_HEIGHT: Final = 12
ROW_HEIGHT: Final = 36
HEADING_HEIGHT: Final = 30
STYLE: Final = (
    "<style>.page{fill:#fff}text{fill:#1f2328}.redis{fill:#8c959f}.ours{fill:#0072b2}"
    "@media(prefers-color-scheme:dark){.page{fill:#0d1117}text{fill:#e6edf3}"
    ".redis{fill:#6e7681}.ours{fill:#56b4e9}}</style>"
)
HEAVY: Final = {
    "busy_shards": "Sorting, searching and scripts, 0.1 ms each",
    "long_commands": "Sorting and combining large sets, 1 ms each",
}


class Row(NamedTuple):
    label: str
    redis: float
    ours: float
    form: str  # a format string for both values


def throughputs(result: dict[str, Any]) -> Iterator[Row]:
    if part := result.get("few_clients"):
        redis = few_clients.value(part, few_clients.REDIS, few_clients.ONE_CLIENT, "rate")
        ratio = few_clients.ratio(part, few_clients.DEFAULT, few_clients.ONE_CLIENT)
        yield _rates("1 client, one GET at a time", redis, ratio)
    names = result["workloads"]
    redis = geometric_mean(
        geometric_mean(overview.values(result["samples"], NEWEST, name, "rate")) for name in names
    )
    label = f"{CLIENTS} clients, mean of {len(names)} everyday workloads"
    yield _rates(label, redis, Overview(result).mean_ratio())
    for key, label in HEAVY.items():
        if part := result.get(key):
            redis = geometric_mean(
                median(overview.values(part["samples"], busy_shards.REDIS, name, "rate"))
                for name in part["workloads"]
            )
            yield _rates(label, redis, busy_shards.mean_ratio(part, busy_shards.DEFAULT))


def gains(result: dict[str, Any]) -> Iterator[Row]:
    yield from throughputs(result)
    if part := result.get("capacity"):
        row = capacity_report.headline(part)
        redis, ours = (row[name]["keys"] for name in (capacity_report.REDIS, capacity_report.ON))
        yield Row(f"Pages in {row['limit_mb']} MB, with opt-in compression", redis, ours, "{:,.0f}")


def _rates(label: str, redis: float, ratio: float) -> Row:
    return Row(label, redis / 1e3, redis * ratio / 1e3, "{:.1f}k/s")


def costs(result: dict[str, Any]) -> Iterator[Row]:
    if part := result.get("snapshots"):
        for field, label in ("save", "Time to save"), ("restart", "Time to restart with"):
            redis, ours = (snapshots.mean(part, row, field) for row in (NEWEST, DEFAULT))
            yield Row(f"{label} {part['keys']:,} keys", redis, ours, "{:.1f} s")
    if part := result.get("stalls"):
        waits: list[dict[str, float]] = [
            next((row for name, row in part["rows"].items() if name.startswith(prefix)), {})
            for prefix in ("Redis", "shardis")
        ]
        if common := waits[0].keys() & waits[1].keys():
            redis, ours = (max(row[event] for event in common) for row in waits)
            yield Row("Longest wait during KEYS, a save and the like", redis, ours, "{:,.0f} ms")
    if part := result.get("density"):
        redis, ours = (density.mean(part, row) for row in (NEWEST, DEFAULT))
        label = f"Memory per element, mean of {len(part['rows'])} shapes"
        yield Row(label, redis, ours, "{:.0f} bytes")
        shape = density.worst_shape(part)
        redis, ours = (part["rows"][shape][row] for row in (NEWEST, DEFAULT))
        yield Row(f"Our worst shape: {shape.lower()}", redis, ours, "{:.0f} bytes")
    else:
        redis, ours = (result["memory"][row]["rss_per_key"] for row in (NEWEST, DEFAULT))
        yield Row("Memory per small key", redis, ours, "{:.0f} bytes")
    if part := result.get("cache"):
        redis, ours = (report_cache.mean_misses(part, at) for at in report_cache.HEADLINE)
        yield Row("Cache misses, with our opt-in eviction policy", redis, ours, "{:.1%}")


def svg(result: dict[str, Any]) -> str:
    """Draw a pair of bars for each measurement. Each pair has its own scale, from zero."""
    cores = result["machine"]["cores_allowed"]
    parts = [
        _text(16, 24, f"Measured on {cores} cores"),
        _bar("redis", BARS_LEFT, 14, 24),
        _text(BARS_LEFT + 30, 24, result["labels"][NEWEST]),
        _bar("ours", BARS_LEFT + 130, 14, 24),
        _text(BARS_LEFT + 160, 24, "shardis"),
    ]
    y = 36
    for heading, rows in ("Higher is better", gains), ("Lower is better", costs):
        parts.append(_text(16, y + 18, heading, ' font-weight="bold"'))
        y += HEADING_HEIGHT
        for row in rows(result):
            parts += _pair(row, y)
            y += ROW_HEIGHT
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y + 4}" '
        'font-family="sans-serif" font-size="13">'
    )
    page = '<rect class="page" width="100%" height="100%"/>'
    return "\n".join([head, STYLE, page, *parts, "</svg>\n"])


def _pair(row: Row, y: int) -> Iterator[str]:
    yield _text(16, y + BAR_HEIGHT + 5, row.label)
    for kind, value, top in ("redis", row.redis, y), ("ours", row.ours, y + BAR_HEIGHT + 2):
        width = BARS_WIDTH * value / max(row.redis, row.ours)
        yield _bar(kind, BARS_LEFT, top, width)
        yield _text(BARS_LEFT + width + 6, top + 10, row.form.format(value), ' font-size="12"')


def _bar(kind: str, x: int, y: int, width: float) -> str:
    return f'<rect class="{kind}" x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}"/>'


def _text(x: float, y: int, text: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y}"{attributes}>{escape(text)}</text>'
