"""Counting the results of Redis's cluster and Sentinel suites."""

from __future__ import annotations

from pathlib import Path

from scripts.redis_suite.tally import Tally


def source(path: Path, *names: str) -> list[Path]:
    path.write_text("".join(f'test "{name}" {{\n}}\n' for name in names))
    return [path]


def test_a_declaration_passes_only_if_every_run_does(tmp_path: Path) -> None:
    files = source(tmp_path / "01.tcl", "up", "outer", "up", "kill $n", "hangs", "up")
    tally = Tally(files, source(tmp_path / "init.tcl", "setup"))
    runs = ["up: OK", "outer: ", "setup: OK\nOK", "up: ...\nOK", "kill 1: OK", "kill 2: FAILED: x"]
    tally.read("\n12:00:00> ".join(["Testing unit: 01.tcl", *runs, "hangs: "]))
    assert list(tally.report("all"))[:-1] == [
        "01: 3 of 6 passed",
        "  failed: kill $n",
        "  failed: hangs",
        "  not run: up",
        "includes: 1 of 1 passed",
    ]
    assert tally.has_failures


def test_a_name_is_not_mistaken_for_a_longer_one(tmp_path: Path) -> None:
    tally = Tally(source(tmp_path / "a.tcl", "get", "get more"), [])
    tally.read("Testing unit/cluster/a\n[err]: get more in tests/a.tcl\n[ok]: get (3 ms)\n")
    assert list(tally.report("all"))[:2] == ["a: 1 of 2 passed", "  failed: get more"]
