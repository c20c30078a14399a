"""Background work takes the time that clients leave, and its share if they leave none."""

from types import SimpleNamespace

import pytest

from shards.lane import pace
from shards.lane.pace import BUSY_SHARE, SHARE, SLICE_SECONDS_MAX, Demand, Pace

STEP_SECONDS = 0.00002


class Loop:
    """A shard whose clients send `load` seconds of work per second, in evenly spaced batches."""

    def __init__(self, monkeypatch, load, batch_seconds=0.00001):
        self.now = self.due = 100.0
        self.cpu = self.longest_wait = 0.0
        self.batch_seconds, self.interval = batch_seconds, batch_seconds / load
        clocks = SimpleNamespace(perf_counter=lambda: self.now, thread_time=lambda: self.cpu)
        monkeypatch.setattr(pace, "time", clocks)
        self.demand = Demand()
        self.demand.has_input = lambda: self.due <= self.now
        self.demand.cpu_seconds = clocks.thread_time

    def work(self, seconds=STEP_SECONDS):
        self.now += seconds
        self.cpu += seconds
        return True

    def background_share(self, share=SHARE):
        task = Pace(share, self.demand)
        while self.now < 102:
            task.run(self.work)
            until = self.now + task.pause_seconds
            while self.due <= until and self.now <= until:
                self.now = max(self.now, self.due)
                self.longest_wait = max(self.longest_wait, self.now - self.due)
                self.due += self.interval
                self.work(self.batch_seconds)
            self.now = max(self.now, until)
        return task.cpu_seconds / 2


@pytest.mark.parametrize("load", [0.0001, 0.05, BUSY_SHARE - 0.02])
def test_a_light_load_leaves_all_other_time_and_waits_one_step(monkeypatch, load):
    loop = Loop(monkeypatch, load)
    assert loop.background_share() == pytest.approx(1 - load, abs=0.01)
    assert loop.longest_wait < 1.01 * STEP_SECONDS


@pytest.mark.parametrize("share", [SHARE, 1 / 2])
@pytest.mark.parametrize(("load", "batch"), [(BUSY_SHARE + 0.05, 1e-4), (1, 1e-4), (1, 0.005)])
def test_a_busy_shard_grants_the_share(monkeypatch, share, load, batch):
    assert Loop(monkeypatch, load, batch).background_share(share) == pytest.approx(share, abs=0.03)


@pytest.mark.parametrize(
    ("waited", "seconds"), [(0.002, 0.001), (0.012, 0.003), (0.1, SLICE_SECONDS_MAX), (0.2, 0.001)]
)
def test_a_slice_is_a_share_of_the_wait(monkeypatch, waited, seconds):
    loop = Loop(monkeypatch, 1)
    task = Pace(1 / 5, loop.demand)
    task.skip()
    loop.now += waited
    assert task.begin(0.001) == pytest.approx(seconds)


@pytest.mark.parametrize("seconds", [0.1, 0.2, 5])
def test_a_slow_command_earns_the_longest_slice(monkeypatch, seconds):
    loop = Loop(monkeypatch, 1)
    task = Pace(SHARE, loop.demand)
    task.run(loop.work)
    loop.work(seconds)
    assert task.begin(0) == SLICE_SECONDS_MAX
