"""Tests the benchmark's CPU emulator, which gives each server process its own virtual core.

Rates are measured in emulated time, so other load on the machine barely affects them.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time

import pytest

from bench.macro import overview, servers, virtual_cores
from bench.macro.servers import ServerFailed
from bench.macro.workloads import Workload
from scripts import oracles

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(bool(virtual_cores.obstacle()), reason="needs virtual cores"),
]

ROUND_TRIP_SECONDS = 100e-6
CLOCK_MONOTONIC_COARSE = 6
COUNTERS = Workload("counters", "", ("INCR n:@a",))


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    return virtual_cores.Tools.build(tmp_path_factory.mktemp("cores"))


@pytest.mark.skipif(oracles.find() is None, reason="needs redis-server")
def test_a_client_waits_for_the_network_and_a_server_has_one_core(tools):
    with virtual_cores.emulated(tools, 1, 1000, servers.start_redis) as machine:
        alone = machine.measure(COUNTERS, 1)
        assert 0.3 < alone.rate * ROUND_TRIP_SECONDS < 1
        crowded = machine.measure(COUNTERS, 100)
        assert alone.cpus_used < 0.7 < crowded.cpus_used < 1.05
        with pytest.raises(ServerFailed, match="unknown command"):
            machine.measure(Workload("wrong", "", ("NONSENSE",)), 1)
        assert machine.measure(COUNTERS, 1).rate > 0  # the failed run has released the server


def test_the_coarse_clock_advances_in_ticks(tools, tmp_path):
    (shared := tmp_path / "world").touch()
    settings = {
        "LD_PRELOAD": str(tools.library),
        "VIRTUAL_CORES_FILE": str(shared),
        "VIRTUAL_CORES_CPUS": "2",
    }
    code = f"import time\nfor _ in range(100): print(time.clock_gettime({CLOCK_MONOTONIC_COARSE}))"
    output = subprocess.check_output([sys.executable, "-c", code], env=os.environ | settings)
    times = set(map(float, output.split()))
    ticks = round((max(times) - min(times)) / time.clock_getres(CLOCK_MONOTONIC_COARSE))
    assert len(times) <= ticks + 1


def test_a_default_server_adapts_to_the_emulated_load(tools, monkeypatch):
    monkeypatch.setattr(virtual_cores, "ROUND_TRIPS", 1000)
    knobs = "shape-saturated-percent=5,shape-work-percent=0,shape-gain-percent=0"
    monkeypatch.setenv("SHARDIS_KNOBS", knobs)
    workload = Workload("mixed", "", ("INCR n:@a",), 8, background=("GET n:@a",))

    def start(prefix):
        return servers.start_shardis(1, 0, "--spin-microseconds", "0", prefix=prefix)

    with virtual_cores.emulated(tools, 6, 1000, start) as machine:
        machine.prepare(workload)
        assert overview.shape(machine.server) == "1+1"
        machine.adapt(workload, 4)
        assert overview.shape(machine.server) == "1+2"
        outcome = machine.measure(workload, 4)
        assert outcome.rate > outcome.background_rate > 0
