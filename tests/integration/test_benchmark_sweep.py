"""Tests the benchmark that measures every command's CPU time (bench/macro/sweep.py).

It must run on real servers, rank the commands, and publish the slowest in the docs.
"""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bench.macro import publish, report, sweep
from bench.macro.cases import Case
from bench.macro.every_command import COMMANDS
from bench.macro.servers import Variant, shardis
from tests.integration.test_benchmark_overview import OPTIONS
from tests.meta.sources import ROOT

pytestmark = pytest.mark.extended

ROW = shardis(1, 2)


@pytest.fixture(scope="module")
def swept() -> dict[str, Any]:
    chosen = [case for case in COMMANDS if case.name in ("LPOP", "RESTORE", "TIME")]
    reference = Variant(sweep.REFERENCE, "a stand-in", shardis(1, 1).start)
    options = replace(OPTIONS, seconds=0.001, depths=(10,))
    result = sweep.sweep([reference, ROW], options, [Case("wrong", "INCRBY k x"), *chosen])
    return result | {"scenario": "commands", "machine": {"dirty": False}}


def test_an_error_reply_fails_only_its_case(swept: dict[str, Any]) -> None:
    assert swept["failed"] == {"wrong": "-ERR value is not an integer or out of range"}
    row = swept["sweep"]["rows"][ROW.name]
    assert set(row) == {"LPOP", "RESTORE", "TIME"}
    assert all(figure > 0 for figures in row.values() for figure in figures)
    assert "wrong failed" in report.render(swept)


def test_a_ratio_compares_runs_of_the_same_round() -> None:
    assert sweep.summarize([1, 10, 2], [2, 20, 1]) == [2, 2, 2]
    assert sweep.summarize([1, 2, 4], [3, 1, 12]) == [2, 3, 3]


def test_the_ten_slowest_are_published_and_outlast_the_next_overview(
    swept: dict[str, Any], tmp_path: Path
) -> None:
    overview = json.loads((ROOT / publish.RESULT).read_text())
    overview.pop("sweep", None)
    page = tmp_path / "docs/evaluate/benchmarks.md"
    page.parent.mkdir(parents=True)
    for path in (page, tmp_path / "README.md"):
        path.write_text(publish.BEGIN + publish.END)
    rows = {ROW.name: {f"CASE{n}": [1, n, n] for n in range(1, 13)}}
    publish.publish(overview, tmp_path)
    publish.publish(swept | {"failed": {}, "sweep": swept["sweep"] | {"rows": rows}}, tmp_path)
    publish.publish(overview, tmp_path)
    listed = [line.split("`")[1] for line in page.read_text().splitlines() if "`CASE" in line]
    assert listed == [f"CASE{n}" for n in range(12, 2, -1)]
