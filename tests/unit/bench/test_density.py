"""The reports of the density and growth benchmarks, and the choice of the Redis to compare with."""

from __future__ import annotations

import json

import pytest

from bench.macro import density, growth, headline, publish, servers
from bench.macro.servers import DEFAULT, NEWEST
from tests.meta.sources import ROOT

RESULT = json.loads((ROOT / publish.RESULT).read_text())
DENSITY = {
    "machine": RESULT["machine"],
    "labels": {NEWEST: "Redis", "valkey9": "Valkey", DEFAULT: "shardis"},
    "rows": {
        "Counters": {NEWEST: 100, "valkey9": 25, DEFAULT: 50},
        "One list": {NEWEST: 16, "valkey9": 64, DEFAULT: 18},
    },
}


def test_the_chart_shows_the_mean_and_the_worst_shape_beside_redis():
    rows = {row.label: row for row in headline.costs(RESULT | {"density": DENSITY})}
    assert rows["Memory per element, mean of 2 shapes"][1:3] == pytest.approx((40, 30))
    assert rows["Our worst shape: one list"][1:3] == (16, 18)
    assert "Memory per small key" not in rows


def test_the_table_compares_with_the_best_other_server():
    text = density.markdown(DENSITY)
    assert "| Counters | 100.0 | 25.0 | 50.0 | 2.00 |" in text
    assert text.endswith("is 1.50.")


def test_growth_above_the_limit_is_marked():
    rows = {"Task": {NEWEST: [10, 150], "shardis-1+2": [10, 160]}}
    assert "| Task | 150 | 15.0 | 160 | **16.0** |" in growth.render({"growth": rows})


def test_a_variable_names_the_redis_to_compare_with(monkeypatch, tmp_path):
    program = tmp_path / "redis-server"
    monkeypatch.setenv("SHARDIS_BENCH_REDIS", str(program))
    with pytest.raises(servers.ServerFailed, match="does not run"):
        servers.program_of(NEWEST)
    program.write_text("#!/bin/sh\necho Redis server v=8.12.2\n")
    program.chmod(0o755)
    assert servers.program_of(NEWEST) == program
    assert servers.program_of("redis72") != program
