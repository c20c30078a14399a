"""The side-by-side benchmark: its arithmetic on made-up samples, and its failure handling."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from bench.macro import process, report, scenarios, shapes
from bench.macro.servers import Server, ServerFailed, Variant, exchange, start_floor
from bench.macro.targets import Goal
from bench.macro.throughput import TESTS, Throughput
from tests.support.patience import attempts, until


def result(rows: dict[str, float], failed: dict[str, str] | None = None) -> dict[str, Any]:
    """Return a made-up benchmark result that compares several server setups.

    `rows` maps each setup's name to its relative throughput. `failed` maps the name of each setup
    that failed to its error.
    """
    kinds = itertools.product(rows.items(), range(3), (1, 16, 50), TESTS)
    # Each of the three rounds is slower than the last, but the ratios between setups stay the same.
    samples = [
        {
            **{"row": row, "round": number, "depth": depth, "test": test},
            **{"rps": 1e5 / (number + 1) * ratio, "p50_ms": 0.2, "p99_ms": 0.5, "cpu_us": 5.0},
        }
        for (row, ratio), number, depth, test in kinds
    ]
    names = list(dict.fromkeys([*rows, *(failed or {})]))
    options = {"preload": 0, "keys": 100_000, "rounds": 3, "seed": 1}
    machine = dict.fromkeys(
        ("cpu", "cores", "memory_gib", "kernel", "python", "redis", "commit", "time"), "?"
    )
    return {
        "scenario": "throughput",
        "machine": {**machine, "dirty": False},
        "options": options,
        "rows": names,
        "samples": samples,
        "failed": failed or {},
    }


def test_a_ratio_is_taken_within_a_round() -> None:
    figures = Throughput(result({"redis-server": 1.0, "shardis-1+1": 1.5}))
    assert figures.ratios("shardis-1+1", 16, "GET") == pytest.approx([1.5, 1.5, 1.5])
    assert figures.mean_ratio("shardis-1+1", 16) == pytest.approx(1.5)


def test_the_mean_over_commands_is_geometric() -> None:
    measured = result({"redis-server": 1.0, "shardis-1+1": 1.0})
    for sample in measured["samples"]:
        if sample["row"] == "shardis-1+1":
            sample["rps"] *= {"SET": 4.0, "GET": 2.0, "INCR": 1.0}[sample["test"]]
    assert Throughput(measured).mean_ratio("shardis-1+1", 1) == pytest.approx(2.0)


@pytest.mark.parametrize(
    ("value", "verdict"),
    [(0.84, "missed"), (0.85, "must"), (0.99, "must"), (1.0, "target"), (3.0, "target")],
)
def test_a_goal_is_target_must_or_missed(value: float, verdict: str) -> None:
    assert Goal(must=0.85, target=1.0).verdict(value) == verdict


def test_the_report_marks_every_goal() -> None:
    rows = {"redis-server": 1.0, "twemproxy": 0.7, "shardis-1+1": 1.4, "shardis-1+2": 0.6}
    text = report.render(result(rows))
    assert "shardis-1+1, P=1: 1.40 of redis-server (must 0.85, target 1.00): **target**" in text
    assert "shardis-1+1, P=16: 1.40 of redis-server (must 1.30, target 1.60): **must**" in text
    assert "shardis-1+1, P=50: 1.40 of redis-server (must 1.50, target 2.10): **missed**" in text
    assert "shardis-1+1, ahead of twemproxy at every depth: **target**" in text
    assert "shardis-1+2, ahead of twemproxy at every depth: **missed** (P=1, P=16, P=50)" in text


def test_a_failed_row_misses_its_goals_and_spoils_nothing_else() -> None:
    rows = {"redis-server": 1.0, "shardis-1+2": 1.0}
    text = report.render(result(rows, {"shardis-1+1": "exit status 1"}))
    assert "| shardis-1+1 | failed |" in text
    assert "shardis-1+1, P=1: failed (must 0.85, target 1.00): **missed**" in text
    assert "shardis-1+2, P=1: 1.00 of redis-server" in text
    assert "- shardis-1+1 failed: exit status 1" in text


def test_the_report_has_processor_time_as_a_ratio() -> None:
    measured = result({"redis-server": 1.0, "shardis-1+1": 1.0})
    for sample in measured["samples"]:
        if sample["row"] == "shardis-1+1":
            sample["cpu_us"] *= {1: 1.0, 16: 0.8, 50: 0.5}[sample["depth"]]
    text = report.render(measured)
    assert "| 4.00 / 4.00 / 4.00 | 0.80 |" in text
    assert "P=1: 1.00 of redis-server's processor time (target at most 1.04): **target**" in text
    assert "P=16: 0.80 of redis-server's processor time (target at most 0.69): **missed**" in text


def test_shapes_are_compared_with_one_worker_and_one_shard() -> None:
    used = {"redis-server": 1.0, "shardis-1+1": 0.8, "shardis-4+4": 1.2, "shardis-8+8": 2.4}
    kinds = itertools.product(used.items(), range(3), shapes.CLIENTS, shapes.TESTS)
    measured = result(dict.fromkeys(used, 1.0))
    measured["scenario"] = "shapes"
    measured["samples"] = [
        {
            **{"row": row, "round": number, "clients": clients, "test": test},
            **{"rps": 1e6, "p50_ms": 0.2, "p99_ms": 0.5, "cpu_us": cpu_us * (number + 1)},
        }
        for (row, cpu_us), number, clients, test in kinds
    ]
    text = report.render(measured)
    assert "| shardis-4+4 | 2.40 / 2.40 | 1.50 | 1.20 | 1,000 / 1,000 |" in text
    assert "shardis-4+4, 400 clients: 1.50 times" in text
    assert "shardis-8+8, 50 clients: 3.00 times" in text
    assert text.count("**target**") == text.count("**missed**") == 2


def test_the_floor_answers_each_command() -> None:
    server = start_floor()
    try:
        commands = b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"
        assert exchange(server.port, commands) == b"+OK\r\n" * 2
    finally:
        server.stop()


def test_a_server_that_does_not_start_is_noted_and_left_out(tmp_path: Path) -> None:
    def start() -> Server:
        server = Server(1, [1], tmp_path / "server")
        server.directory.mkdir()
        server.launch(sys.executable, "-c", "raise SystemExit('no, thanks')")
        try:
            server.wait_ready()
        finally:
            server.stop()
        return server

    with scenarios.session() as opened:
        assert opened.start(Variant("broken", "", start)) is None
        assert "no, thanks" in opened.failed["broken"]
        assert opened.servers == {}


def test_stopping_a_server_ends_its_descendants_too(tmp_path: Path) -> None:
    server = Server(1, [1], tmp_path / "server")
    server.directory.mkdir()
    orphan = "import time; time.sleep(600)"
    code = (
        "import signal, subprocess, sys, time\n"
        f"subprocess.Popen([sys.executable, '-c', {orphan!r}], start_new_session=True)\n"
        "time.sleep(600)\n"
    )
    server.launch(sys.executable, "-c", code)
    for _ in attempts(20):
        if len(family := process.tree(server.roots[0])) >= 2:
            break
    assert len(family) == 2
    server.stop()
    until(lambda: not any(is_running(pid) for pid in family), 20, ignoring=())
    assert not any(is_running(pid) for pid in family)
    assert not server.directory.exists()


def is_running(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state != "Z"  # an orphan's zombie belongs to init


def test_cpu_and_memory_cover_the_whole_tree() -> None:
    burn = "import time\nend = time.process_time() + 0.3\nwhile time.process_time() < end: pass\n"
    parent = (
        "import subprocess, sys, time\n"
        f"subprocess.Popen([sys.executable, '-c', {burn!r} + 'time.sleep(600)'])\n"
        "time.sleep(600)\n"
    )
    child = subprocess.Popen([sys.executable, "-c", parent], start_new_session=True)
    try:
        until(lambda: process.cpu_seconds([child.pid]) >= 0.3, 20, ignoring=())
        assert process.cpu_seconds([child.pid]) >= 0.3
        assert process.rss_bytes([child.pid]) > process.pss_bytes([child.pid]) > 0
    finally:
        os.killpg(child.pid, 9)
        child.wait()


def test_a_server_that_lacks_used_memory_is_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bench.macro.servers.exchange", lambda port, request: b"$0\r\n\r\n")
    with pytest.raises(ServerFailed):
        Server(1, [1], tmp_path).used_memory()
