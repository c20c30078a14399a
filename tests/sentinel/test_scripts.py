"""Sentinel's queue of notification and reconfiguration scripts: retries and limits.

The scripts are real processes, and the clock is simulated.
"""

from __future__ import annotations

from pathlib import Path

from sentinel.runtime.scripts import ATTEMPTS_MAX, QUEUED_MAX, RUNNING_MAX, Scripts
from tests.sentinel.world import World


def queue() -> tuple[World, Scripts]:
    world = World(sentinels=1)
    return world, Scripts(world.sentinels[0].state)


def wait(scripts: Scripts) -> None:
    for job in scripts.jobs:
        if job.process:
            job.process.wait(60)


def test_exit_code_one_is_retried_with_backoff() -> None:
    world, scripts = queue()
    scripts.add(["/bin/sh", "-c", "exit 1"])
    delays = []
    while scripts.jobs:
        delays.append(scripts.jobs[0].start_at - world.now)
        world.now += delays[-1]
        scripts.tick()
        wait(scripts)
        scripts.tick()
    assert delays == [0, *(30_000 << n for n in range(ATTEMPTS_MAX - 1))]
    assert world.seen("-script-error")


def test_other_failures_are_not_retried(tmp_path: Path) -> None:
    world, scripts = queue()
    scripts.add(["/bin/sh", "-c", "exit 2"])
    scripts.add([str(tmp_path / "absent")])
    scripts.tick()
    wait(scripts)
    scripts.tick()
    assert not scripts.jobs
    assert world.sentinels[0].events.count("-script-error") == 2


def test_queue_length_concurrency_and_runtime_are_limited() -> None:
    world, scripts = queue()
    for _ in range(QUEUED_MAX + 5):
        scripts.add(["/bin/sh", "-c", "sleep 100"])
    scripts.tick()
    assert (len(scripts.jobs), scripts.running) == (QUEUED_MAX, RUNNING_MAX)
    world.now += 61_000
    scripts.tick()
    wait(scripts)
    assert world.sentinels[0].events.count("-script-timeout") == RUNNING_MAX
