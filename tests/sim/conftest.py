"""A seed must decide the whole run, so slot migration sees simulated time here."""

import itertools
from types import SimpleNamespace

import pytest

from router.control.topology import copier, cutover, moves
from shards.migration import moving
from tests.sim.clock import Clock

WORK_SECONDS = 0.00002  # between two looks at the performance counter


@pytest.fixture(autouse=True)
def simulated_time(monkeypatch):
    time, create = SimpleNamespace(), Clock.__init__

    def use(clock):
        create(clock)
        time.monotonic = lambda: clock.now_us / 1e6
        time.perf_counter = itertools.count(0, WORK_SECONDS).__next__

    monkeypatch.setattr(Clock, "__init__", use)
    for module in (copier, cutover, moves, moving):
        monkeypatch.setattr(module, "time", time)
