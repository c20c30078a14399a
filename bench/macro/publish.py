"""Stores a result in bench/results, and generates the benchmark sections of the docs from it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from bench.macro import large_sweep, overview, precision, report, report_scaling, snapshots, sweep
from bench.macro.report_overview import Overview

RESULT = Path("bench/results/overview.json")
PLOT = Path("docs/scaling.svg")
# Scenario -> its key in the result.
PARTS = {"scaling": "scaling", "commands": "sweep", "large": "large", "snapshots": "snapshots"}
BEGIN, END = "<!-- benchmarks:begin -->\n", "\n<!-- benchmarks:end -->"
HEADLINE = "<!-- headline:begin -->\n", "\n<!-- headline:end -->"


def pages(root: Path) -> dict[Path, str]:
    """Return the text that each page must have to match the published result."""
    headline = summary = details = "No results are published for this version. Run `make bench`."
    texts = {}
    if (root / RESULT).exists():
        result = json.loads((root / RESULT).read_text())
        summary, details = Overview(result).summary(), report.render(result).strip()
        headline = Overview(result).headline()
        if "scaling" in result and (plot := report_scaling.Report(result["scaling"]).svg()):
            texts[root / PLOT] = plot
            details += f"\n\n![Throughput by CPU count]({PLOT.name})"
        if "snapshots" in result:
            details += f"\n\n### Saving and restarting\n\n{snapshots.markdown(result['snapshots'])}"
        if "sweep" in result:
            details += f"\n\n### Slowest commands\n\n{sweep.slowest(result['sweep'])}"
        if "large" in result:
            details += f"\n\n### Slowest large requests\n\n{large_sweep.slowest(result['large'])}"
    for path, block in ((root / "README.md", summary), (root / "docs/benchmarks.md", details)):
        texts[path] = _replaced(path.read_text(), BEGIN, END, block)
        if HEADLINE[0] in texts[path]:
            texts[path] = _replaced(texts[path], *HEADLINE, headline)
    return texts


def _replaced(text: str, begin: str, end: str, block: str) -> str:
    return f"{text[: text.index(begin)]}{begin}\n{block}\n{text[text.index(end) :]}"


def _imprecise(result: dict[str, Any]) -> list[str]:
    if result["scenario"] == "snapshots":
        return snapshots.imprecise(result["snapshots"])
    names = result["workloads"] if result["scenario"] == "overview" else ()
    return [one for one in names if overview.margin(result["samples"], one) > precision.MARGIN_MAX]


def publish(result: dict[str, Any], root: Path) -> None:
    """Replace the published result and update the docs. Exits if the run is unsuitable.

    A run of a scenario in PARTS replaces only that part of the result. An overview run keeps the
    old parts that it did not measure. Each part records the commit that it was measured at.
    """
    old = json.loads((root / RESULT).read_text()) if (root / RESULT).exists() else {}
    part = PARTS.get(result["scenario"]) if old else None
    if result["scenario"] != "overview" and part is None:
        raise SystemExit("Not published: only the overview, or a part of it, can be published.")
    if result["failed"]:
        raise SystemExit(f"Not published: {', '.join(result['failed'])} failed.")
    if result["machine"]["dirty"]:
        raise SystemExit("Not published: the tree had uncommitted changes.")
    if noisy := _imprecise(result):
        raise SystemExit(
            f"Not published: the margin of error exceeds {precision.MARGIN_MAX:.0%} for "
            f"{', '.join(noisy)}. Use a quieter machine, or more --seconds."
        )
    if part is not None:
        result = old | {part: result[part]}
    else:
        result = result | {key: old[key] for key in PARTS.values() if key in old.keys() - result}
    (root / RESULT).parent.mkdir(parents=True, exist_ok=True)
    (root / RESULT).write_text(json.dumps(result, indent=1) + "\n")
    (root / PLOT).unlink(missing_ok=True)
    for path, text in pages(root).items():
        path.write_text(text)
