"""The published result, and the parts of the documentation that are generated from it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from bench.macro import report, report_scaling, sweep
from bench.macro.report_overview import Overview

RESULT = Path("bench/results/overview.json")
PLOT = Path("docs/scaling.svg")
PARTS = {"scaling": "scaling", "commands": "sweep"}  # scenario -> its key in the result
BEGIN, END = "<!-- benchmarks:begin -->\n", "\n<!-- benchmarks:end -->"


def pages(root: Path) -> dict[Path, str]:
    """Return the text that each page must have to match the published result."""
    summary = details = "No results are published for this version. Run `make bench`."
    texts = {}
    if (root / RESULT).exists():
        result = json.loads((root / RESULT).read_text())
        summary, details = Overview(result).summary(), report.render(result).strip()
        if "scaling" in result:
            texts[root / PLOT] = report_scaling.Report(result["scaling"]).svg()
            details += f"\n\n![Throughput by CPU count]({PLOT.name})"
        if "sweep" in result:
            details += f"\n\n### Slowest commands\n\n{sweep.slowest(result['sweep'])}"
    for path, block in ((root / "README.md", summary), (root / "docs/benchmarks.md", details)):
        text = path.read_text()
        texts[path] = f"{text[: text.index(BEGIN)]}{BEGIN}\n{block}\n{text[text.index(END) :]}"
    return texts


def publish(result: dict[str, Any], root: Path) -> None:
    """Replace the published result and update the pages. Exits if the run is unsuitable.

    A run of the scaling or commands scenario replaces only that part. The overview keeps the
    command sweep, which names its own commit.
    """
    old = json.loads((root / RESULT).read_text()) if (root / RESULT).exists() else {}
    part = PARTS.get(result["scenario"]) if old else None
    if result["scenario"] != "overview" and part is None:
        raise SystemExit("Not published: only the overview, or a part of it, can be published.")
    if result["failed"]:
        raise SystemExit(f"Not published: {', '.join(result['failed'])} failed.")
    if result["machine"]["dirty"]:
        raise SystemExit("Not published: the tree had uncommitted changes.")
    if part is not None:
        result = old | {part: result[part]}
    elif "sweep" in old:
        result = result | {"sweep": old["sweep"]}
    (root / RESULT).parent.mkdir(parents=True, exist_ok=True)
    (root / RESULT).write_text(json.dumps(result, indent=1) + "\n")
    for path, text in pages(root).items():
        path.write_text(text)
