"""Tests the benchmark report on how throughput scales with the number of CPUs.

Some results come from emulating more cores than the machine has. The report must keep them apart
from those measured on real CPUs.
"""

from __future__ import annotations

from unittest.mock import Mock
from xml.etree import ElementTree

import pytest

from bench.macro import emulation, scaling, virtual_cores
from bench.macro.emulation import BACKGROUND, DEFAULT, FIXED, REFERENCE
from bench.macro.report_scaling import Report
from bench.macro.servers import ServerFailed
from bench.macro.virtual_cores import Machine, Outcome
from bench.macro.workloads import WORKLOADS


def cells(row, cpus, shape, *rates):
    cell = {"row": row, "cpus": cpus, "clients": 256, "shape": shape, "is_capped": shape == "7+3"}
    names = ("cache", "mixed", "mixed" + BACKGROUND)
    return [cell | {"workload": n, "rate": rate} for n, rate in zip(names, rates, strict=True)]


def measured(cpus):
    sample = {"workload": "cache", "cpus": cpus, "clients": 200, "shape": ""}
    return [
        sample | {"row": DEFAULT, "rate": 150_000, "shape": "1+1"},
        sample | {"row": REFERENCE, "rate": 110_000},
        sample | {"row": "valkey9", "rate": 170_000},
    ]


LABELS = {DEFAULT: "shardis default", FIXED: "shardis fixed", REFERENCE: "Redis 8"}
SWEPT = {
    "machine": {"cpu": "Some CPU", "commit": "abc"},
    "cpus": 4,
    "rounds": 1,
    "labels": LABELS | {"valkey9": "Valkey 9 with I/O threads"},
    "failed": {},
    "measured": [],
    "emulated": [
        *cells(REFERENCE, 1, "", 100_000, 50_000, 500),
        *cells(DEFAULT, 8, "7+3", 400_000, 50_000, 50),
        *cells(FIXED, 8, "5+3", 300_000, 150_000, 500),
        *cells(DEFAULT, 32, "18+10", 900_000, 200_000, 1000),
        *cells(FIXED, 32, "18+11", 800_000, 100_000, 100),
    ],
    "check": [
        {"workload": "cache", "method": method, "row": row, "cpu_us": cpu_us}
        for method, ours in (("measured", 12), ("emulated", 15))
        for row, cpu_us in ((FIXED, ours), (REFERENCE, 10))
    ],
}


def test_emulated_cells_have_their_ratio_and_shape() -> None:
    text = Report(SWEPT).markdown()
    assert "| cache | 100k | 4.00† (7+3) | 3.00 (5+3) | 9.00 (18+10) | 8.00 (18+11) |" in text
    assert "| mixed, the queue | 0.5k | 0.10† (7+3) |" in text
    assert "| **Geometric mean of 2** |  | **2.00** | **3.00** | **6.00** | **4.00** |" in text
    assert "\n† The server had more processes than CPUs" in text
    assert "| cache | 1.20 | 1.50 | +25% |" in text


def test_only_sizes_with_their_own_cpus_count_as_measured() -> None:
    assert "Measured operations" not in Report(SWEPT).markdown()
    text = Report(SWEPT | {"measured": measured(2)}).markdown()
    assert "| cache | 2 | 200 | 150k (1+1) | failed | 110k | 170k |" in text


def test_a_failed_cell_does_not_flatter_the_mean() -> None:
    text = Report(SWEPT | {"emulated": SWEPT["emulated"][:-2]}).markdown()
    assert "| 4.00 (18+10) | failed |" in text
    assert "| **6.00** | - |" in text


def test_the_plot_says_whether_it_was_measured() -> None:
    def texts(swept):
        return set(ElementTree.fromstring(Report(swept).svg()).itertext())

    assert {"32", "shardis default, emulated", "Emulated CPUs, 256 clients"} <= texts(SWEPT)
    real = texts(SWEPT | {"measured": measured(2) + measured(4)})
    assert "Valkey 9 with I/O threads, measured" in real
    assert Report(SWEPT | {"emulated": SWEPT["emulated"][:9]}).svg() == ""


@pytest.mark.parametrize(
    ("shape", "used", "rate"), [("7+3", 10, 800), ("7+3", 7.5, 1000), ("5+3", 8.2, 1000)]
)
def test_a_server_gets_no_more_cpu_time_than_the_machine_has(monkeypatch, shape, used, rate):
    monkeypatch.setattr(emulation.overview, "shape", lambda _: shape)
    machine = Mock(measure=lambda *_: Outcome(1000, 0, used))
    (cell,) = emulation.Emulation(Mock(), Mock(rounds=1), "")._cells(machine, 8, WORKLOADS[0], 16)
    assert (cell["rate"], cell["is_capped"]) == (rate, rate < 1000)


def test_another_architecture_gets_a_message(monkeypatch) -> None:
    monkeypatch.setattr(virtual_cores.platform, "machine", lambda: "aarch64")
    report = Report(SWEPT | emulation.sweep(Mock(), Mock(), ""))
    assert "Nothing was emulated: virtual cores need x86-64 Linux, not aarch64" in report.markdown()
    assert report.svg() == ""


def test_the_sweep_grows_with_the_machine() -> None:
    def pinned(cpus: int) -> list[int]:
        return [one.cpus for one in scaling.points(range(cpus))]

    assert [pinned(cpus) for cpus in (2, 4, 24)] == [[], [2], [2, 4, 8, 12]]
    assert [one.cpus for one in scaling.points(range(24), [8, 32])] == [8]
    for one in scaling.points(range(64)):
        assert len(one.server_cpus) == one.cpus <= len(one.load_cpus)
        assert set(one.server_cpus).isdisjoint(one.load_cpus)


def undoing_every_split(hold_seconds):
    machine = Mock()
    machine._shards = lambda: 3 if machine._watch.call_count % 2 else 1
    machine._hold_shape = lambda: {"hold_seconds": hold_seconds if machine._shards() == 1 else 0}
    return machine


def test_adaptation_ends_when_the_server_waits_after_a_merge():
    machine = undoing_every_split(hold_seconds=3600)
    Machine.adapt(machine, WORKLOADS[0], 16)
    assert machine._watch.call_count == 2


def test_a_server_that_flaps_without_waiting_fails_the_run():
    with pytest.raises(ServerFailed, match="changed 5 times"):
        Machine.adapt(undoing_every_split(hold_seconds=0), WORKLOADS[0], 16)
