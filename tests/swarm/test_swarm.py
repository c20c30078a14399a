"""Swarm tests: run real servers under load, with a random mix of features and faults.

They check that:

- every command gets a reply, unless a fault or role change disconnects its client;
- every acknowledged write is present exactly once, and no refused one is. A failover may lose only
  what WAIT did not confirm;
- the data after a power failure, or in a backup, has all writes up to some point. That includes
  every write that WAITAOF or SAVE confirmed;
- replicas equal their primary, and search results match a scan of the keys.

SHARDIS_SWARM_SEEDS chooses the seeds, and SHARDIS_SWARM_SECONDS the length of `make soak`. A seed
fixes the steps but not their timing, so a race may need several runs. To extend the tests, write a
function decorated with @workload, @feature or @fault, and list it in FIRST_SEEDS in plans.py.
"""

from __future__ import annotations

import os
import random
import time
import traceback

import pytest

from tests.support import tracebacks
from tests.swarm.plans import Plan
from tests.swarm.runs import run
from tests.swarm.workloads import WORKLOADS

# Seeds and the bugs that they found. After a change to plans.py, check that they still find them.
CI_SEEDS = {
    67: "an earlier script stalls the first replica's stream",
    177: "multi-key reads starve saves",
    344: "a switchover in EXEC loses paused writes",
    430: "CLUSTER FAILOVER after a shard crash promotes a stale replica",
    1058: "a shard crash on a full disk loses a confirmed write",
    2552: "the router hangs when the first replica follows a forked merge",
    2957: "RENAME of a large hash evicts data that fits",
    143910: "a power failure loses a write that WAITAOF confirmed",
    150211: "none yet: it runs rate limiters, locks and ID generators beside slow scripts",
    209465: "none yet: the policy resizes with the AOF, a replica, a follower and a full disk",
}
SEEDS = os.environ.get("SHARDIS_SWARM_SEEDS", "").replace(",", " ").split() or CI_SEEDS
pytestmark = [pytest.mark.distributed, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]


@pytest.mark.timeout(900)  # each wait has its own, much shorter limit
@pytest.mark.parametrize("seed", [int(seed) for seed in SEEDS])
def test_a_seed(seed: int) -> None:
    run(Plan(seed))


def test_the_ci_seeds_include_a_relay_and_a_follower() -> None:
    plans = [plan for plan in map(Plan, CI_SEEDS) if plan.has_relays]
    assert {"replicas", "continuous_backup"} <= {one.action for plan in plans for one in plan.steps}


def test_the_ci_seeds_include_every_workload() -> None:
    steps = [step for plan in map(Plan, CI_SEEDS) for step in plan.steps]
    assert {name for step in steps for name in step.workloads} == set(WORKLOADS)


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_new_seeds_for_a_while(capsys: pytest.CaptureFixture[str]) -> None:
    """Run the swarm test with random seeds for SHARDIS_SWARM_SECONDS, by default an hour.

    A failing seed is printed at once, but fails the test only at the end.
    """
    deadline = time.monotonic() + float(os.environ.get("SHARDIS_SWARM_SECONDS", "3600"))
    failed = []
    while time.monotonic() < deadline:
        seed, problems = random.SystemRandom().randrange(1_000_000), []
        try:
            run(Plan(seed))
        except Exception:
            problems.append(traceback.format_exc())
        problems += tracebacks.collect()
        output = capsys.readouterr().out
        with capsys.disabled():
            print(f"\nswarm seed {seed}", "FAILED" if problems else "passed", end="", flush=True)
            if problems:
                failed.append(seed)
                print("", output, *problems, sep="\n", flush=True)
    assert not failed, f"repeat with SHARDIS_SWARM_SEEDS={','.join(map(str, failed))}"
