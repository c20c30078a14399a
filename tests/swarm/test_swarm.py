"""Run the swarm. docs/testing.md explains the environment variables."""

from __future__ import annotations

import os
import random
import time
import traceback

import pytest

from tests.support import tracebacks
from tests.swarm.plans import Plan
from tests.swarm.runs import run

CI_SEEDS = "1002,1018"
pytestmark = [pytest.mark.distributed, pytest.mark.usefixtures("ours_only")]


@pytest.mark.parametrize("seed", os.environ.get("SHARDIS_SWARM_SEEDS", CI_SEEDS).split(","))
def test_a_seed(seed: str) -> None:
    run(Plan(int(seed)))


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_new_seeds_for_a_while(capsys: pytest.CaptureFixture[str]) -> None:
    """Each seed is reported as it ends, and a failure does not end the search."""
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
