"""With min-sync-replicas, a real group is linearizable for clients that do not use WAIT."""

from __future__ import annotations

import itertools
import os
import time

import pytest

from tests.group.failovers import FAULTS, SCHEDULES
from tests.group.mistakes import MISTAKES
from tests.group.trials import BrokenPromise, trial
from tests.integration.test_programs_bullmq import packages  # noqa: F401

pytestmark = [pytest.mark.distributed, pytest.mark.slow]
SEEDS = [int(seed) for seed in os.environ.get("SHARDIS_GROUP_SEEDS", "0,1,2,3").split(",")]
SECONDS = int(os.environ.get("SHARDIS_GROUP_SECONDS", "900"))
FAILOVERS = int(os.environ.get("SHARDIS_GROUP_FAILOVERS", "100"))
OTHER_STEPS = """switch rolling_restart resize reshape restart_shard restart_workers upgrade
    full_sync lose_replica_volume kill_process forced_failover""".split()  # noqa: SIM905
STEPS_PER_CHECK = 10
PAUSE_SECONDS = 0.25


def take(run, steps):
    for number, name in enumerate(steps, 1):
        run.step(name)
        if number % STEPS_PER_CHECK == 0:
            run.check()


def shuffled(run, names):
    while True:
        yield from run.random.sample(names, len(names))


def test_libraries_lose_nothing_in_unplanned_failovers(tmp_path, packages):  # noqa: F811
    with trial(tmp_path, SEEDS[0], pause=PAUSE_SECONDS, node_path=packages) as run:
        steps = shuffled(run, [*FAULTS])
        take(run, itertools.takewhile(lambda _: run.failovers < FAILOVERS, steps))


@pytest.mark.parametrize("seed", SEEDS)
def test_random_steps_keep_histories_linearizable(tmp_path, packages, seed):  # noqa: F811
    with trial(tmp_path, seed, pause=PAUSE_SECONDS, node_path=packages) as run:
        end, steps = time.monotonic() + SECONDS, shuffled(run, [*FAULTS, *MISTAKES, *OTHER_STEPS])
        take(run, itertools.takewhile(lambda _: time.monotonic() < end, steps))


@pytest.mark.parametrize("step", MISTAKES)
def test_an_operator_s_mistake_loses_nothing(tmp_path, step):
    with trial(tmp_path, SEEDS[0], pause=PAUSE_SECONDS) as run:
        run.step(step)


def test_the_checks_fail_without_the_directive(tmp_path, packages):  # noqa: F811
    with (
        pytest.raises(BrokenPromise) as broken,
        trial(tmp_path, is_sync=False, pause=0.05, node_path=packages) as run,
    ):
        take(run, ["partition"] * 2)
    print(broken.value)
    for problem in "not linearizable", "writes are lost", "RQ jobs are", "BullMQ jobs are":
        assert problem in str(broken.value)


@pytest.mark.parametrize("rule", SCHEDULES)
def test_the_checks_fail_without_a_rule(tmp_path, rule):
    with pytest.raises(BrokenPromise) as broken, trial(tmp_path, skipped_rule=rule) as run:
        run.step(rule)
    print(broken.value)


def test_the_same_schedules_lose_nothing_with_all_rules(tmp_path):
    with trial(tmp_path) as run:
        for rule in SCHEDULES:
            run.step(rule)
            run.check()
