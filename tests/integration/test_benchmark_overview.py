"""The benchmark's workloads run on a real server, and its results can be written into the docs."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from bench.macro import busy_shards, few_clients, machine, overview, publish, scaling, snapshots
from bench.macro.report_overview import Overview
from bench.macro.scenarios import Options
from bench.macro.servers import (
    AOF_SUFFIX,
    DEFAULT,
    FIXED,
    NEWEST,
    OVERVIEW,
    Server,
    ServerFailed,
    compiled,
    start_shardis,
)
from bench.macro.workloads import MIXED, WORKLOADS, Workload
from scripts import oracles
from tests.support.resp_client import RespClient
from tests.unit.bench.test_scaling import SWEPT

pytestmark = pytest.mark.extended

OPTIONS = Options(
    rounds=3,
    seconds=0.01,
    depths=(),
    seed=1,
    keys=10_000,
    preload=0,
    memory_keys=1,
    starts=1,
    idle_seconds=1,
)


@pytest.fixture(scope="module")
def generator(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compiled("scripted_load.c", tmp_path_factory.mktemp("load"))


@pytest.fixture(scope="module")
def target() -> Iterator[Server]:
    server = start_shardis(2, 2)
    yield server
    server.stop()


@pytest.fixture
def result() -> dict[str, Any]:
    rates = {NEWEST: (4000, 2000, 8000), DEFAULT: (2000, 1050, 3810)}
    rates |= {NEWEST + AOF_SUFFIX: (4000,) * 3, DEFAULT + AOF_SUFFIX: (1000,) * 3}
    sample = {"workload": "x-mget10", "p50_ms": 1, "p99_ms": 2, "total_us": 5}
    return {
        "scenario": "overview",
        "machine": machine.describe() | {"dirty": False},
        "options": asdict(OPTIONS),
        "rows": list(rates),
        "labels": {row: row for row in rates},
        "workloads": {"x-mget10": "`MGET`"},
        "samples": [{**sample, "row": row, "rate": rate} for row in rates for rate in rates[row]],
        "memory": {row: {"rss_per_key": 60, "used_per_key": 50} for row in rates},
        "startup": {
            row: {"pss_bytes": 1, "ready_seconds": 1, "idle_cpu_percent": 1} for row in rates
        },
        "failed": {},
    }


@pytest.mark.parametrize("workload", WORKLOADS + MIXED, ids=lambda workload: workload.name)
def test_a_workload_reports_cpu_time_by_role(
    generator: Path, target: Server, workload: Workload
) -> None:
    sample = overview.measure(generator, target, workload, OPTIONS)
    cpu = {name for name in sample if name.endswith("_us")}
    assert cpu == (set() if workload.background else {"total_us", "workers_us", "shards_us"})
    assert min(sample.values()) > 0


def test_an_error_inside_exec_fails_the_run(generator: Path, target: Server) -> None:
    workload = Workload("wrong", "", ("MULTI", "SET wrong 1", "LPOP wrong", "EXEC"))
    with pytest.raises(ServerFailed, match="WRONGTYPE"):
        overview.measure(generator, target, workload, OPTIONS)


def test_publishing_replaces_only_the_marked_blocks(result: dict[str, Any], tmp_path: Path) -> None:
    readme, page = tmp_path / "README.md", tmp_path / "docs/evaluate/benchmarks.md"
    page.parent.mkdir(parents=True)
    for path in (readme, page):
        path.write_text(f"before\n{publish.BEGIN}stale{publish.END}\nafter\n")
    publish.publish(result | {"scaling": SWEPT}, tmp_path)
    assert "emulated on [virtual cores](#scaling), not measured" in page.read_text()
    assert f"]({publish.PLOT.name})" in page.read_text()
    assert "0.50 times the throughput of redis8 (worst 0.50)" in readme.read_text()
    assert "| **Geometric mean** | 0.50 | 1.00 | 0.25 |" in page.read_text()
    assert "in 0 of 1 workloads and slower in 1." in readme.read_text()
    assert "| x-mget10: `MGET` | 0.50 | 1.00 | 0.25 | 6% |" in page.read_text()
    absolute = (tmp_path / publish.ABSOLUTE).read_text()
    assert "| x-mget10 | **4.0k** 5.0 µs | **2.0k** 5.0 µs |" in absolute
    for path, text in publish.pages(tmp_path).items():
        assert path.read_text() == text
    for path in (readme, page):
        assert {"before", "stale", "after"} & set(path.read_text().split()) == {"before", "after"}


def test_the_scaling_part_can_be_published_alone(result: dict[str, Any], tmp_path: Path) -> None:
    page = tmp_path / "docs/evaluate/benchmarks.md"
    page.parent.mkdir(parents=True)
    for path in (tmp_path / "README.md", page):
        path.write_text(publish.BEGIN + publish.END)
    publish.publish(result, tmp_path)
    publish.publish(result | {"scenario": "scaling", "scaling": SWEPT, "samples": []}, tmp_path)
    assert "| x-mget10 | **4.0k** 5.0 µs |" in (tmp_path / publish.ABSOLUTE).read_text()
    assert "covers 8 and 32 CPUs, 256 clients, and 2 workloads" in page.read_text()


def test_the_page_gets_means_and_worst_cases_of_three_rounds(result, tmp_path):
    readme, page = tmp_path / "README.md", tmp_path / "docs/evaluate/benchmarks.md"
    page.parent.mkdir(parents=True)
    for path in (readme, page):
        path.write_text(publish.BEGIN + publish.END)
    publish.publish(result, tmp_path)
    rates = {"redis": (1, 2), "one": (2, 4), "default": (8, 4), "added": (8, 4), "four": (8, 1)}
    part = {"machine": result["machine"], "rounds": 3, "keys": 10**7}
    mixed = part | {"workloads": {"a": "`a`", "b": "b & c"}}
    mixed["samples"] = [
        {"row": row, "workload": name, "shape": "7+3", "rate": rate, "cpu_us": 1 / rate}
        for row in rates
        for name, rate in zip("ab", rates[row], strict=True)
    ]
    saves = [
        {"row": row, "load": load, "seconds": seconds, "rate_share": 0.5, "p99_ms": 1}
        for row in rates
        for load in ("light", "saturated")
        for seconds in rates[row]
    ]
    with pytest.raises(SystemExit, match="needs 3 rounds"):
        publish.publish(result | {"scenario": "mixed", "mixed": mixed | {"rounds": 2}}, tmp_path)
    publish.publish(result | {"scenario": "mixed", "mixed": mixed}, tmp_path)
    result |= {"scenario": "busy-saves", "busy_saves": part | {"samples": saves}}
    publish.publish(result, tmp_path)
    text = page.read_text()
    assert "(worst)** | 2.00 (2.00) | 4.00 (2.00) | 4.00 (2.00) | 2.00 (0.50) |" in text
    assert "Redis's** | 0.50 (0.50) | 0.25 (0.50) | 0.25 (0.50) | 0.50 (2.00) |" in text
    assert f"]({publish.CHART.name})" in text
    assert publish.CHART.name not in readme.read_text()
    assert "`SET`/s, s | 1.4 (2.0) | 2.8 (4.0) | 5.7 (8.0) | 2.8 (8.0) |" in page.read_text()
    assert "one shard** | 1.00 (1.00) | 2.00 (1.00) | 2.00 (1.00) | 1.00 (0.25)" in page.read_text()
    chart = ElementTree.parse(tmp_path / publish.CHART).getroot()
    assert {"a", "b & c", "Default"} <= set(chart.itertext())


def test_published_stalls_outlast_a_new_overview(result, tmp_path):
    page = tmp_path / "docs/evaluate/benchmarks.md"
    page.parent.mkdir(parents=True)
    for path in (tmp_path / "README.md", page):
        path.write_text(publish.BEGIN + publish.END)
    rows = {"Redis": {"KEYS": 1905.2}, "shardis": {"KEYS": 20.0, "a script": 120.0}}
    stalls = {"machine": result["machine"], "keys": 1000, "rows": rows}
    for run in (result, result | {"scenario": "stalls", "stalls": stalls}, result):
        publish.publish(run, tmp_path)
    assert "| KEYS | 1,905 | 20 |\n| a script | - | 120 |" in page.read_text()


@pytest.mark.skipif(oracles.find() is None, reason="needs redis-server")
def test_pinned_servers_are_measured_with_their_shapes(monkeypatch) -> None:
    monkeypatch.setattr(scaling, "ADAPTATION_SECONDS", 0.01)
    cpus = sorted(os.sched_getaffinity(0))
    point = scaling.Point(2, cpus[:2], cpus[-2:])
    options = replace(OPTIONS, rounds=1, seconds=0.1)
    samples, failed = scaling.measure(point, options, [scaling.REPLICATED], "redis72", ["redis72"])
    assert not failed
    assert min(sample["rate"] for sample in samples) > 0
    shapes = {sample["row"]: sample["shape"] for sample in samples}
    assert shapes == {"default": "1+1", "fixed": "1+2", "reference": "", "redis72": ""}


@pytest.mark.parametrize(
    ("ratio", "faster", "slower"), [(1.07, 1, 0), (1.05, 0, 0), (0.95, 0, 0), (0.93, 0, 1)]
)
def test_a_ratio_within_the_margin_of_error_is_no_win_or_loss(result, ratio, faster, slower):
    for sample in result["samples"]:
        if sample["row"] == DEFAULT:
            sample["rate"] *= 2 * ratio
    assert f"in {faster} of 1 workloads and slower in {slower}." in Overview(result).summary()


def test_the_fixed_shape_has_a_column_beside_the_default(result: dict[str, Any]) -> None:
    result["rows"].append(FIXED)
    result["labels"][FIXED] = "shardis fixed (1+2)"
    result["samples"].append({**result["samples"][0], "row": FIXED, "rate": 3000})
    for part in ("memory", "startup"):
        result[part][FIXED] = result[part][DEFAULT]
    details = Overview(result).details()
    assert "| Throughput, shardis fixed (1+2) |" in details
    assert "| 0.50 | 1.00 | 0.25 | 0.75 |" in details


@pytest.mark.parametrize(
    "flaw", [{"failed": {DEFAULT: "crashed"}}, {"machine": {"dirty": True}}, {"scenario": "types"}]
)
def test_an_unsuitable_run_is_not_published(
    result: dict[str, Any], flaw: dict[str, Any], tmp_path: Path
) -> None:
    with pytest.raises(SystemExit, match="Not published"):
        publish.publish(result | flaw, tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("row", [DEFAULT, DEFAULT + AOF_SUFFIX])
def test_a_noisy_run_is_not_published(result, row, tmp_path):
    next(sample for sample in result["samples"] if sample["row"] == row)["rate"] *= 1.2
    with pytest.raises(SystemExit, match="margin of error exceeds 10% for x-mget10"):
        publish.publish(result, tmp_path)


@pytest.mark.skipif(oracles.find(NEWEST) is None, reason="needs Redis 8")
def test_snapshots_are_timed_on_both_servers():
    variants = [variant for variant in OVERVIEW if variant.name in (NEWEST, DEFAULT)]
    measured = snapshots.snapshots(variants, replace(OPTIONS, rounds=1))
    assert not measured["failed"]
    for (sample,) in measured["snapshots"]["rows"].values():
        assert min(sample[field] for field in snapshots.FIELDS) > 0
    assert snapshots.imprecise(measured["snapshots"]) == ["save", "restart"]
    assert "| Restart, s |" in snapshots.markdown(measured["snapshots"])


@pytest.mark.parametrize("load", few_clients.LOADS, ids=lambda load: load.name)
def test_a_load_of_few_clients_runs_without_errors(generator, target, load):
    assert min(few_clients.run_once(generator, target, load, OPTIONS).values()) > 0


def test_the_readme_says_what_one_client_and_a_second_shard_get(result, tmp_path):
    readme, page = tmp_path / "README.md", tmp_path / publish.PAGE
    page.parent.mkdir(parents=True)
    for path in (readme, page):
        path.write_text(publish.BEGIN + publish.END)
    publish.publish(result, tmp_path)
    part = {"machine": result["machine"] | {"cores_allowed": 2}, "rounds": 3}
    samples = [
        {"row": row, "workload": load.name, "rate": 1e6 / us, "cpu_us": us}
        | {"p50_us": us, "p99_us": 2 * us}
        for row, us in {"redis": 20, "default": 40, "four": 80}.items()
        for load in few_clients.LOADS
    ]
    few = part | {"samples": samples}
    publish.publish(result | {"scenario": "few-clients", "few_clients": few}, tmp_path)
    rates = {"redis": 1000, "several": 1800, "one": 1500, "default": 2400, "fixed": 2400}
    samples = [
        {"row": row, "workload": "a", "shape": "1+2", "rate": rate, "cpu_us": 500}
        for row, rate in rates.items()
    ]
    for scenario in "busy-shards", "long-commands":
        heavy = {publish.PARTS[scenario]: part | {"workloads": {"a": "`A`"}, "samples": samples}}
        publish.publish(result | {"scenario": scenario} | heavy, tmp_path)
    assert "| 1 client | 50,000 | 0.50 | 0.25 | 20 / 40 | 40 / 80 |" in page.read_text()
    assert "a channel for each visitor | 20 | 2.0 | 4.0 |" in page.read_text()
    assert "| Busy cores | 0.50 | 0.90 | 0.75 | 1.20 | 1.20 |" in page.read_text()
    assert "One gets 0.50 of its throughput" in readme.read_text()
    assert "gives 1.60 times one shard and 2.40 times Redis" in readme.read_text()
    shown = set(ElementTree.parse(tmp_path / publish.HEADLINE).getroot().itertext())
    assert {"50.0k/s", "25.0k/s", "4.0k/s", "2.0k/s"} <= shown


@pytest.mark.parametrize("request_", busy_shards.REQUESTS, ids=lambda request: request.name)
def test_a_heavy_command_finds_its_data(generator, target, request_):
    busy_shards.fill(target, [request_], 2 * busy_shards.KEYS_PER_CPU)
    command = shlex.split(request_.command.replace("@a", "000063"))
    with RespClient(target.port) as client:
        assert client.call(*command)[:2] not in (b":0", b"*0", b"-E")
    assert busy_shards.run_once(generator, 2, 0.01, [target], request_)["rate"] > 0


def test_the_readme_s_chart_shows_the_stored_measurements(result, tmp_path):
    readme, page = tmp_path / "README.md", tmp_path / publish.PAGE
    page.parent.mkdir(parents=True)
    for path in (readme, page):
        path.write_text(publish.BEGIN + publish.END)
    rates = {"redis": 1000, "several": 1800, "one": 1500, "default": 2500, "fixed": 2600}
    samples = [
        {"row": row, "workload": "a", "shape": "1+2", "rate": rate * noise, "cpu_us": 1e6 / rate}
        for noise in (1, 2, 9)
        for row, rate in rates.items()
    ]
    part = {"machine": result["machine"]}
    heavy = part | {"rounds": 3, "workloads": {"a": "`a`"}, "samples": samples}
    cells = [{"misses": misses, "bytes": 1} for misses in (0.2, 0.2, 0.1)]
    runs = [{"sigma": sigma, "traces": {"t": cells}, "fills": [1] * 3} for sigma in (1.2, 0)]
    publish.publish(result, tmp_path)
    publish.publish(result | {"scenario": "busy-shards", "busy_shards": heavy}, tmp_path)
    cache = part | {"servers": ["LRU", "LFU", "density"], "runs": runs}
    publish.publish(result | {"scenario": "cache", "cache": cache}, tmp_path)
    assert "| 2,000 | 1.80 (0.56) | 1.50 (0.67) | 2.50 (0.40) | 2.60 (0.38) |" in page.read_text()
    assert "| t, equal sizes | 20.0% (1.00, 1.00) |" in page.read_text()
    assert "reaches 2.50 times" in readme.read_text()
    assert "has 0.50 times the misses" in readme.read_text()
    shown = set(ElementTree.parse(tmp_path / publish.HEADLINE).getroot().itertext())
    assert {"2.0k/s", "5.0k/s", "60 bytes", "20.0%", "10.0%"} <= shown
