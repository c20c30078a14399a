"""How `shards auto` acts over time: trials, merges and the wait before the next split."""

from dataclasses import replace

import pytest

from protocol.settings.key_groups import NO_GROUPS
from router.shape import trial
from router.shape.advisor import MERGE_TICKS, RECENT_TICKS, SPLIT_TICKS, Advisor
from router.shape.load import Load, Machine
from router.shape.trial import History, is_worse
from tests.support.traffic import cache, sample, script

CACHE, TRANSFERS = sample(cache(40)), sample(script("k:@a k:@b", 40))
IDLE = Load()
BUSY = Load(commands=1_000_000, work=0.7, shard_time=0.95, worker_time=2.0)
FASTER = Load(commands=2_000_000, work=1.4, shard_time=2.5, worker_time=4.5)
COSTLIER = replace(BUSY, shard_time=2.0)
# Few requests, each of them very slow.
DEPENDENT = Load(commands=250, work=0.01, worker_time=0.1, coordination=1.0, dependent=250)


class Server:
    """A fake server that follows its Advisor. `changes` has (tick, new count) of each resize."""

    def __init__(self, shards=1):
        self.advisor = Advisor(Machine(32, 18, 11), History())
        self.shards, self.tick, self.samples = shards, 0, 0
        self.changes = []

    def restart(self):
        self.advisor = Advisor(self.advisor.machine, History.parse(self.advisor.history.text()))

    def run(self, ticks, single, several=None, traffic=CACHE):
        """Apply a load that measures as `single` on one shard, and as `several` on more."""
        for _ in range(ticks):
            self.tick += 1
            now = 1e9 + self.tick
            load = replace(several if several and self.shards > 1 else single, shards=self.shards)
            taken = traffic if self.advisor.wants_sample(load, now) else None
            self.samples += taken is not None
            advice = self.advisor.step(load, taken, NO_GROUPS, now, may_learn=True)
            if advice and advice.shards != self.shards:
                self.advisor.begin_resize(advice.shards, now)
                self.shards = advice.shards
                self.changes.append((self.tick, advice.shards))


def test_bursts_change_nothing_and_a_steady_load_splits():
    server = Server()
    for _ in range(3):
        server.run(SPLIT_TICKS - 1, BUSY)
        server.run(1, IDLE)
    assert server.changes == []
    server.run(SPLIT_TICKS, BUSY)
    assert server.shards == 11


def test_a_split_waits_for_a_sample_of_several_requests():
    server = Server()
    server.run(2 * SPLIT_TICKS, BUSY, traffic=sample())
    assert (server.changes, server.samples) == ([], 2 * SPLIT_TICKS)
    server.run(1, BUSY)
    assert server.shards == 11


def test_a_split_that_pays_is_kept_through_quiet_times():
    server = Server()
    for load in FASTER, IDLE, replace(COSTLIER, commands=1000), FASTER:
        server.run(1000, BUSY, load)
    assert server.changes == [(SPLIT_TICKS, 11)]


@pytest.mark.parametrize(("commands", "shards"), [(50_000, 2), (200_000, 1)])
def test_the_load_that_needed_a_split_keeps_it_off_peak(commands, shards):
    history = History(Load(1, 80_000, 0.6, 0.8, 0.7), Load(2, 100_000, 0.8, 1.1, 0.8))
    advisor, load = Advisor(Machine(2, 1, 2), history), Load(2, commands, 0.4, 0.6, 0.5)
    advice = [advisor.step(load, None, None, now, may_learn=False) for now in range(10)]
    assert advice[-1].shards == shards


def test_a_failed_trial_is_undone_and_remembered_across_restarts():
    server = Server()
    server.run(SPLIT_TICKS, BUSY)
    server.restart()
    server.run(MERGE_TICKS, BUSY, COSTLIER)
    assert server.shards == 1
    server.restart()
    server.run(trial.FAILED_HOLD_SECONDS, BUSY, COSTLIER)
    assert (len(server.changes), server.samples) == (2, SPLIT_TICKS + 1)


@pytest.mark.parametrize(
    "later",
    [
        replace(COSTLIER, clients=50),
        replace(COSTLIER, reads=1e6, output_bytes=1e8),
        Load(commands=30_000, work=0.03, shard_time=0.3, worker_time=0.5),
    ],
)
def test_a_trial_across_two_loads_has_no_verdict(later):
    server = Server()
    server.run(100, BUSY, later)
    assert (server.shards, server.advisor.history) == (11, History())


@pytest.mark.parametrize("change", [{"clients": 256}, {"commands": 3e6}, {"input_bytes": 1e8}])
def test_a_failed_trial_does_not_delay_another_load(change):
    server = Server()
    server.run(100, BUSY, COSTLIER)
    server.restart()
    server.run(SPLIT_TICKS, replace(BUSY, **change))
    assert [count for _, count in server.changes] == [11, 1, 11]


def test_two_loads_that_both_fail_their_trials_do_not_flap():
    server = Server()
    for clients in [16, 256] * 30:
        server.run(60, replace(BUSY, clients=clients), replace(COSTLIER, clients=clients))
    assert len(server.changes) == 6


def test_a_trial_waits_for_load():
    server = Server()
    server.run(SPLIT_TICKS, BUSY)
    server.run(1000, IDLE)
    assert server.shards == 11
    server.run(MERGE_TICKS, BUSY, COSTLIER)
    assert server.shards == 1


def test_a_failed_growth_returns_to_the_count_before():
    server = Server(3)
    saturated = Load(commands=3e6, work=2.0, shard_time=2.8, worker_time=4)
    server.run(SPLIT_TICKS, saturated)
    server.run(MERGE_TICKS, replace(saturated, shard_time=5))
    server.run(100, saturated)
    assert [count for _, count in server.changes] == [11, 3]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"worker_time": 2.43}, False),
        ({"worker_time": 2.45}, True),
        ({"worker_time": 9, "commands": 1_049_000}, True),
        ({"worker_time": 9, "commands": 1_050_000}, False),
        ({"commands": 1000, "work": 1.04}, True),
        ({"commands": 1000, "work": 1.06}, False),
        ({"commands": 1000, "work": 1.06, "spanning": 1000}, True),
    ],
)
def test_a_split_is_worse_if_it_costs_more_and_gains_nothing(change, expected):
    assert is_worse(BUSY, replace(BUSY, **change)) == expected


@pytest.mark.parametrize("has_history", [False, True])
def test_a_few_slow_dependent_requests_merge(has_history):
    server = Server(1 if has_history else 11)
    server.run(100, BUSY, FASTER)
    server.run(MERGE_TICKS - 1, IDLE, DEPENDENT)
    assert server.shards == 11
    server.run(1, IDLE, DEPENDENT)
    assert server.shards == 1


@pytest.mark.parametrize(("pause", "shards"), [(5, 1), (RECENT_TICKS // (MERGE_TICKS - 1), 11)])
def test_dependent_requests_in_frequent_bursts_merge_too(pause, shards):
    server = Server(11)
    for _ in range(50):
        server.run(1, DEPENDENT)
        server.run(pause, IDLE)
    assert server.shards == shards


@pytest.mark.parametrize("shards", [1, 2, 100])
def test_a_lightly_loaded_server_never_resizes(shards):
    server = Server(shards)
    server.run(100, replace(DEPENDENT, coordination=0.14))
    assert (server.changes, server.samples) == ([], 0)


@pytest.mark.parametrize(("commands", "shards"), [(1_100_000, 11), (500_000, 1)])
def test_cross_shard_commands_stay_split_only_while_they_pay(commands, shards):
    def mget(rate):
        return Load(commands=rate, spanning=rate, work=rate * 2e-6, shard_time=3, worker_time=4)

    server = Server()
    server.run(100, BUSY, mget(1_400_000))
    server.restart()
    server.run(100, BUSY, mget(commands))
    assert server.shards == shards


def test_alternating_loads_stop_causing_changes():
    server = Server()
    for _ in range(150):
        server.run(30, BUSY, FASTER)
        server.run(30, BUSY, DEPENDENT, TRANSFERS)
    splits = [tick for tick, count in server.changes if count > 1]
    assert len(splits) == 4
    assert splits[3] - splits[2] > trial.HOLD_SECONDS * trial.BACKOFF**2


def test_a_nightly_merge_does_not_delay_the_next_days_split():
    history = History()
    for day in range(10):
        history = history.merging(2, 1e9 + day * 86_400)
    assert history.hold_seconds == trial.HOLD_SECONDS


def test_the_wait_is_bounded_and_old_merges_are_forgotten():
    history = History()
    for _ in range(20):
        history = history.merging(2, 1e9)
    assert history.wait_seconds(1e9) == trial.HOLD_SECONDS_MAX
    assert history.wait_seconds(1e9 - 1) == 0  # the clock was set back
    later = 1e9 + trial.HOLD_SECONDS_MAX + trial.RECENT_SECONDS
    assert history.merging(2, later).wait_seconds(later) == trial.HOLD_SECONDS


@pytest.mark.parametrize(
    "text",
    ["", "[]", "{}", "junk", '{"before": 1, "after": null, "merged_at": 0, "hold_seconds": 1}']
    + [History(BUSY).text().replace("0.7", bad) for bad in ("NaN", "-1", '"x"', "null")],
)
def test_a_damaged_history_is_an_empty_one(text):
    assert History.parse(text) == History()
