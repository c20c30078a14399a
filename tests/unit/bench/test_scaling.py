"""The scaling report separates what was measured from what is projected."""

from __future__ import annotations

from xml.etree import ElementTree

from bench.macro import scaling
from bench.macro.report_scaling import Report
from bench.macro.scaling import OURS, REFERENCE


def point(cpus: int, pinned: bool, busiest: str, busiest_us: float) -> dict:
    redis = {"workload": "cache", "rate": 100_000, "total_us": 10, "system_calls": 4}
    ours = {"rate": 150_000, "total_us": 20, "system_calls": 6, "messages": 0.5}
    samples = [
        {**redis, "row": REFERENCE},
        {**redis, **ours, "row": OURS, "busiest": busiest, "busiest_us": busiest_us},
        *[{**redis, "row": "valkey9", "rate": 170_000}] * pinned,
    ]
    return {"cpus": cpus, "shape": "5+3", "pinned": pinned, "clients": 200, "samples": samples}


SWEPT = {
    "machine": {"cpu": "Some CPU", "commit": "abc"},
    "cpus": 4,
    "rounds": 1,
    "seconds": 1.0,
    "labels": {OURS: "shardis", REFERENCE: "Redis 8", "valkey9": "Valkey 9 with I/O threads"},
    "workloads": ["cache"],
    "failed": {},
    "points": [point(2, True, "worker 0", 5), point(8, False, "replicator", 2)],
}


def test_the_busiest_process_limits_the_projection() -> None:
    text = Report(SWEPT).markdown()
    assert (
        "| 8 (5+3) | replicator | 2.00 | 20.00 (10.00) | 6.00 (4.00) | 0.50 | 500k | 5.0 |" in text
    )


def test_only_sizes_with_their_own_cpus_count_as_measured() -> None:
    text = Report(SWEPT).markdown()
    assert "Scaling beyond 2 CPUs is projected, not measured." in text
    assert "| cache | 2 (5+3) | 200 | 150k | 100k | 170k |" in text
    assert text.count("| 150k |") == 1
    small = Report(SWEPT | {"points": SWEPT["points"][1:]})
    assert "150k" not in small.markdown()
    assert "measured" not in small.svg()


def test_a_size_at_which_a_server_failed_is_left_out() -> None:
    failed = point(16, False, "router", 1) | {"samples": []}
    assert Report(SWEPT | {"points": [*SWEPT["points"], failed]}).svg() == Report(SWEPT).svg()


def test_the_plot_labels_its_lines_and_axes() -> None:
    texts = set(ElementTree.fromstring(Report(SWEPT).svg()).itertext())
    assert {"8", "600k", "shardis, projected from its busiest process"} <= texts
    assert "Valkey 9 with I/O threads, measured" in texts


def test_the_sweep_grows_with_the_machine() -> None:
    def pinned(cpus: int) -> list[int]:
        return [one.cpus for one in scaling.points(range(cpus)) if one.server_cpus]

    assert [pinned(cpus) for cpus in (2, 4, 24)] == [[], [2], [2, 4, 8, 12]]
    assert [scaling.points(range(cpus))[-1].cpus for cpus in (1, 32, 128)] == [32, 32, 64]
    for one in scaling.points(range(64)):
        assert len(one.server_cpus) == one.cpus <= len(one.load_cpus)
        assert set(one.server_cpus).isdisjoint(one.load_cpus)
