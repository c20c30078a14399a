"""The scaling report separates what was measured from what is projected."""

from __future__ import annotations

from xml.etree import ElementTree

from bench.macro import scaling
from bench.macro.targets import BASELINE

SWEPT = {
    "cores": 2,
    "sizes": {"one": 1, "four": 4},
    "workloads": ["cache"],
    "failed": {},
    "samples": [
        {"row": BASELINE, "workload": "cache", "rate": 100_000},
        {"row": "one", "workload": "cache", "rate": 150_000, "workers_us": 4, "shards_us": 1},
        {"row": "four", "workload": "cache", "rate": 90_000, "workers_us": 5, "shards_us": 8},
    ],
}


def test_the_busier_kind_of_process_limits_the_projection() -> None:
    text = scaling.Report(SWEPT).markdown()
    assert "Scaling beyond 2 cores is projected, not measured." in text
    assert "| cache | 1+1 | 4.00 | 1.00 | 150k | 250k | 2 |" in text
    assert "| cache | 4+4 | 5.00 | 8.00 | 90k | 500k | 8 |" in text


def test_the_plot_labels_its_lines_and_axes() -> None:
    texts = set(ElementTree.fromstring(scaling.Report(SWEPT).svg()).itertext())
    assert {"4+4", "600k", "shardis, projected with a core per process"} <= texts


def test_the_sweep_grows_with_the_machine() -> None:
    assert [max(scaling.shapes(cores)) for cores in (2, 32, 256)] == [8, 16, 32]
