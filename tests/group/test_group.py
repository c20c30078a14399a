"""Real servers with sentinels, and their continuous backup, lose no acknowledged writes.

The tests put them through administrative operations and failures.
"""

from __future__ import annotations

import os
from random import Random

import pytest

from tests.group.runs import STEPS, run

SEEDS = [int(seed) for seed in os.environ.get("SHARDIS_GROUP_SEEDS", "0,1,2,3,4,5,6,7").split(",")]
MEGABYTES = int(os.environ.get("SHARDIS_GROUP_MB", "200"))
IS_SYNC = os.environ.get("SHARDIS_GROUP_SYNC") == "1"
STEPS_PER_SEED = 9


def schedule(seed):
    """Return the names of the steps to run for `seed`.

    Consecutive seeds take consecutive slices of one shuffled list, so a few seeds cover every step.
    To override the choice, set SHARDIS_GROUP_STEPS to comma-separated names.
    """
    if names := os.environ.get("SHARDIS_GROUP_STEPS"):
        return names.split(",")
    deck, hand = divmod(seed, -(-len(STEPS) // STEPS_PER_SEED))
    return (Random(deck).sample(sorted(STEPS), len(STEPS)) * 2)[hand * STEPS_PER_SEED :][
        :STEPS_PER_SEED
    ]


@pytest.mark.distributed
@pytest.mark.safety
@pytest.mark.timeout(600)
@pytest.mark.parametrize("step", ["crash_all", "slow_script"])
def test_a_group_survives(tmp_path, step):
    run(tmp_path, 0, [step], megabytes=4)


@pytest.mark.distributed
@pytest.mark.safety
@pytest.mark.timeout(600)
def test_min_sync_replicas_keeps_plain_writes(tmp_path):
    run(tmp_path, 0, ["forced_failover", "lose_primary_machine"], megabytes=4, is_sync=True)


@pytest.mark.distributed
@pytest.mark.safety
@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", SEEDS)
def test_random_steps_lose_nothing(tmp_path, seed):
    run(tmp_path, seed, schedule(seed), MEGABYTES, is_sync=IS_SYNC)
