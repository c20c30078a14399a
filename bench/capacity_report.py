"""Formats the result of bench/capacity.py, for the terminal and the benchmarks page."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

REDIS, OFF, ON = "redis8", "plain", "compressed"
RESULT: Final = Path("bench/results/capacity.json")
PAGE: Final = Path("docs/evaluate/benchmarks.md")
BEGIN, END = "<!-- capacity:begin -->\n", "\n<!-- capacity:end -->"
TITLES: Final = {
    "pages": "HTML pages",
    "listings": "JSON listings",
    "records": "JSON records",
    "noise": "Random bytes",
}


def markdown(result: dict[str, Any]) -> str:
    lines = [
        "| Values | Limit, MB | Redis 8, keys | Off | On | Peak, MB | `GET`, µs | `SET`, µs |",
        "| --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: |",
    ]
    for row in result["rows"]:
        keys = row[REDIS]["keys"]
        cells = [
            f"{TITLES[row['values']]}, {row['bytes'] / 1000:.1f} kB",
            str(row["limit_mb"]),
            f"{keys:,}",
            f"{row[OFF]['keys'] / keys:.2f}",
            f"**{row[ON]['keys'] / keys:.2f}**",
            str(row[ON]["peak_mb"]),
            *(
                " / ".join(f"{row[name][time]:.0f}" for name in (REDIS, OFF, ON))
                for time in ("get_us", "set_us")
            ),
        ]
        lines.append(f"| {' | '.join(cells)} |")
    machine = result["machine"]
    return "\n".join(lines) + (
        f"\n\nMeasured at commit {machine['commit']} on {machine['cores_allowed']} cores of an "
        f"{machine['cpu']}. Times are the medians of {result['rounds']} interleaved rounds."
    )


def headline(result: dict[str, Any]) -> dict[str, Any]:
    """Return the row for the README's chart: the pages, in the largest container."""
    pages: list[dict[str, Any]] = [row for row in result["rows"] if row["values"] == "pages"]
    return max(pages, key=lambda row: row["limit_mb"])


def page(root: Path) -> str:
    """Return the benchmarks page, with the table of the saved result."""
    text, table = (root / PAGE).read_text(), markdown(json.loads((root / RESULT).read_text()))
    return f"{text[: text.index(BEGIN)]}{BEGIN}\n{table}\n{text[text.index(END) :]}"
