"""Background work takes the time that clients leave, and its share if they leave none."""

from types import SimpleNamespace

import pytest

from shards.lane import pace
from shards.lane.pace import (
    ACTIVE_SHARE,
    BUDGET,
    BUSY_SHARE,
    PROBE_SECONDS,
    SERVER_BUSY_SHARE,
    SHARE,
    SLICE_SECONDS_MAX,
    STALE_SECONDS,
    Demand,
    Pace,
)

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


def shares_of(loop, tasks, seconds=2):
    """Run tasks, each a Pace and its shortest slice, beside clients that are always waiting."""
    due, end = dict.fromkeys(tasks, loop.now), loop.now + seconds
    while loop.now < end:
        for task, seconds_min in tasks.items():
            if due[task] <= loop.now:
                loop.work(task.begin(seconds_min))
                task.end()
                due[task] = loop.now + task.pause_seconds
        loop.work(0.0001)
    return [task.cpu_seconds / seconds for task in tasks]


@pytest.mark.parametrize(
    "wanted", [(SHARE, SHARE), (1 / 2, 1 / 2), (1 / 2, 1 / 3, SHARE), (1 / 2, 1 / 3, *[SHARE] * 4)]
)
@pytest.mark.parametrize("seconds_min", [0, 0.001])
def test_tasks_divide_one_budget_in_proportion(monkeypatch, wanted, seconds_min):
    loop = Loop(monkeypatch, 1)
    tasks = {Pace(share, loop.demand): seconds_min for share in wanted}
    scale = min(BUDGET / sum(wanted), 1)
    assert shares_of(loop, tasks) == pytest.approx([one * scale for one in wanted], abs=0.02)


@pytest.mark.parametrize(
    ("count", "has_input", "total"), [(1, 1, 0.9), (2, 0, 0.95), (2, 1, BUDGET)]
)
def test_only_several_tasks_that_keep_commands_waiting_make_a_light_load_busy(
    monkeypatch, count, has_input, total
):
    loop = Loop(monkeypatch, 1)
    loop.demand.has_input = lambda: has_input
    loop.demand.cpu_seconds = lambda: loop.demand.background_seconds
    tasks = {Pace(1 / 2, loop.demand): 0.001 for _ in range(count)}
    assert sum(shares_of(loop, tasks)) == pytest.approx(total, abs=0.02)


def test_a_task_without_a_backlog_takes_nothing_from_the_budget(monkeypatch):
    loop = Loop(monkeypatch, 1)
    ended, ticking, working = (Pace(1 / 2, loop.demand) for _ in range(3))
    shares_of(loop, {ended: 0}, 1)
    loop.work(STALE_SECONDS)
    ticking.skip()
    ticking.run(lambda: False)
    assert loop.demand.grant(working, has_backlog=True) == 1 / 2


@pytest.mark.parametrize(
    ("shards", "cpus", "workers_use", "busy"),
    [
        (4, 2, 2 * SERVER_BUSY_SHARE + 0.05, 1),
        (2, 2, 2 * SERVER_BUSY_SHARE + 0.05, 1),
        (4, 2, 2 * SERVER_BUSY_SHARE - 0.05, PROBE_SECONDS),
        (4, 2, 2 * ACTIVE_SHARE - 0.01, 0),
        (3, 8, 7, 0),  # these workers may be busy-polling, and the shards cannot starve them
    ],
)
def test_idle_shards_are_busy_if_the_workers_need_their_cpus(
    monkeypatch, shards, cpus, workers_use, busy
):
    loop = Loop(monkeypatch, 1)
    demand, answers = loop.demand, []
    demand.shards, demand.cpus = shards, cpus
    demand.worker_seconds = lambda: loop.now * workers_use
    for _ in range(2000):
        loop.now += 0.001
        answers.append(demand.is_busy())
    assert sum(answers) / len(answers) == pytest.approx(busy, abs=0.005)


@pytest.mark.parametrize(("shards", "scale"), [(1, 1), (2, 1), (4, 1 / 2)])
def test_shards_that_share_a_cpu_share_its_budget(monkeypatch, shards, scale):
    loop = Loop(monkeypatch, 1)
    loop.demand.shards, loop.demand.cpus = shards, 2
    assert shares_of(loop, {Pace(SHARE, loop.demand): 0}) == [
        pytest.approx(SHARE * scale, abs=0.02)
    ]
