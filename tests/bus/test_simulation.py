"""Seeded random faults in a simulated cluster. checked.py checks the invariants."""

from __future__ import annotations

import contextlib

import pytest

from cluster.bus.core import election, machine
from protocol.errors import CommandError
from tests.bus.checked import TIMEOUT_MS, CheckedWorld
from tests.support.soak import scaled

pytestmark = pytest.mark.long

FAULTS = ("partition", "heal", "crash", "restart", "weather", "sickness", "disk", "failover")


def inject(world: CheckedWorld) -> None:
    rng = world.rng
    member, fault = rng.choice(world.members), rng.choice(FAULTS)
    print(world.now, fault, member.ip)
    if fault == "partition":
        world.isolated = {one.ip for one in rng.sample(world.members, rng.randint(1, 4))}
    elif fault == "heal":
        heal(world)
    elif fault == "crash":
        member.crash()
    elif fault == "restart":
        member.restart()
    elif fault == "weather":
        world.loss, world.delay_ms_max = rng.choice((0, 0.1, 0.4)), rng.choice((2, 100, 900))
    elif fault == "sickness":
        member.is_healthy = False
    elif fault == "disk":
        member.disk_is_full = True
    elif member.is_up:
        with contextlib.suppress(CommandError):
            member.command("FAILOVER", *rng.choice(([], ["FORCE"])))


def heal(world: CheckedWorld) -> None:
    world.isolated = set()
    for member in world.members:
        member.is_healthy, member.disk_is_full = True, False
        if not member.is_up:
            member.restart()


@pytest.mark.parametrize("seed", range(scaled(4, 300)))
def test_the_cluster_converges_after_random_faults(seed: int) -> None:
    world = CheckedWorld(3, 5, seed)
    for _ in range(20):
        inject(world)
        world.run(world.rng.choice((10, 500, 2 * TIMEOUT_MS, 3 * TIMEOUT_MS)))
    heal(world)
    world.loss, world.delay_ms_max = 0, 2
    world.until(world.has_converged)
    assert sum(member.accepts_writes for member in world.members) == 3


@pytest.mark.parametrize("seed", range(scaled(3, 100)))
def test_the_minority_stops_accepting_writes_and_does_not_resume(seed: int) -> None:
    world = CheckedWorld(5, 5, seed)
    minority = world.rng.sample(world.members[:5], 2)
    world.isolated = {member.ip for member in minority}
    assert world.until(lambda: not any(one.accepts_writes for one in minority)) <= 2 * TIMEOUT_MS
    world.until(lambda: sum(member.accepts_writes for member in world.members) == 5)
    world.isolated = set()
    world.until(lambda: world.has_converged() or any(one.accepts_writes for one in minority))
    assert all(member.state.myself.is_replica for member in minority)


def race_for_one_epoch() -> CheckedWorld:
    world = CheckedWorld(3, 4)
    world.run(TIMEOUT_MS)
    world.members[3].command("FAILOVER", "FORCE")
    world.members[6].command("FAILOVER", "FORCE")
    world.run(TIMEOUT_MS)
    return world


def test_simultaneous_candidates_have_one_winner() -> None:
    assert len(race_for_one_epoch().winners) == 1


def test_the_checks_catch_a_second_vote(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(election, "_objection", lambda *args: "")
    with pytest.raises(AssertionError, match="voted twice"):
        race_for_one_epoch()


def test_the_checks_catch_an_unsaved_epoch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "save", lambda state: setattr(state, "dirty", False))
    with pytest.raises(AssertionError, match="unsaved"):
        race_for_one_epoch()
