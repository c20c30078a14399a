"""No reply, message, replica or backup depends on a transaction that a fault can still lose.

The long test takes every fault, process, topology and commit path in a random order, for
SHARDIS_CHECKING_SECONDS. SHARDIS_CHECKING_SEED repeats that order.
"""

import itertools
import os
import time
from random import Random

import pytest

from tests.checking.clients import COMMIT_PATHS
from tests.checking.trials import FAULTS, PROCESSES, TOPOLOGIES, TRAFFIC, trial

pytestmark = [pytest.mark.distributed, pytest.mark.safety, pytest.mark.timeout(900)]
SECONDS = float(os.environ.get("SHARDIS_CHECKING_SECONDS", "1800"))
STEPS_PER_TRIAL = 8


def test_a_group_builds_nothing_on_a_dead_shards_transactions(tmp_path):
    with trial("group", tmp_path) as run:
        for traffic in "messages", "bundle":
            run.step("stall, then kill", "shard", traffic)
        run.step("kill", "shard", "mixed")


def test_with_min_sync_replicas_nobody_hears_of_a_lost_transaction(tmp_path):
    with trial("sync", tmp_path) as run:
        run.step("stall, then kill", "shard", "messages", has_witnesses=False, stalls=8)
        run.step("kill", "shard", "events")


def test_the_aof_keeps_whatever_a_client_has_seen(tmp_path):
    with trial("aof", tmp_path) as run:
        run.step("stall, then crash the server", "shard", "messages", stalls=6)
        for process, traffic in zip(itertools.cycle(PROCESSES), COMMIT_PATHS):
            run.step("stall, then kill", process, traffic)


@pytest.mark.slow
@pytest.mark.timeout(0)
@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_every_fault_on_every_commit_path(tmp_path, topology):
    seed = int(os.environ.get("SHARDIS_CHECKING_SEED", Random().randrange(1_000_000)))
    print(f"SHARDIS_CHECKING_SEED={seed}")
    random, deadline = Random(seed), time.monotonic() + SECONDS / len(TOPOLOGIES)
    cases = list(itertools.product(FAULTS, ("shard", *PROCESSES), TRAFFIC))
    steps = itertools.cycle(random.sample(cases, len(cases)))
    while time.monotonic() < deadline:
        seed += 1
        with trial(topology, tmp_path / str(seed), seed, shards=random.randint(1, 4)) as run:
            for step in itertools.islice(steps, STEPS_PER_TRIAL):
                run.step(*step, has_witnesses=random.random() < 0.7, stalls=random.randint(1, 3))
