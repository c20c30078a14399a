"""Inject random faults into simulated sentinels, and check the invariants in world.py.

Other tests break the election on purpose, to show that the checks notice.
"""

from __future__ import annotations

import pytest

from sentinel.core.model import Group
from sentinel.core.state import State
from tests.sentinel.world import World
from tests.support.soak import scaled

pytestmark = pytest.mark.long


def inject_fault(world: World) -> None:
    rng, hosts = world.rng, list(world.hosts.values())
    host, sentinel = rng.choice(hosts), rng.choice(world.sentinels)
    match rng.randrange(10):
        case 0 | 1 | 2 as kind:
            victim = world.hosts[sentinel.group.advertised.address.port] if kind else host
            victim.kill()
            world.later(rng.randrange(10_000), lambda: victim.alive or victim.start())
        case 3:
            world.cuts.clear()
            world.isolate(*rng.sample(hosts, rng.randrange(1, len(hosts))))
        case 4:
            world.cuts |= {(host, other) for other in rng.sample(hosts, 3)}
        case 5:
            world.cuts.clear()
        case 6:
            world.delay_ms, world.loss = rng.choice((2, 50, 400)), rng.choice((0, 0.05, 0.3))
        case 7:
            host.frozen_until = world.now + rng.randrange(5000)
        case 8:
            sentinel.disk_full = True
            world.later(rng.randrange(8000), lambda: setattr(sentinel, "disk_full", False))
        case 9:
            for socket in list(host.sockets):
                rng.choice((socket.reset, socket.forget))()


def simulate(seed: int) -> World:
    world = World(seed, sentinels=3 + seed % 3, quorum=1 + seed % 2)
    world.voter_restarts, world.delay_ms = 0.2, 100
    for _ in range(20):
        inject_fault(world)
        world.run(world.rng.randrange(4000))
    world.cuts.clear()
    world.voter_restarts, world.delay_ms, world.loss = 0, 2, 0
    world.run(20_000)  # every timed fault ends, and half-open connections time out
    world.until(world.primary)
    primary = world.primary()
    world.run(5000)
    assert world.primary() is primary
    return world


@pytest.mark.parametrize("seed", range(12))
def test_elections_are_safe_and_the_group_converges(seed: int) -> None:
    simulate(seed)


@pytest.mark.distributed
@pytest.mark.parametrize("first", range(100, scaled(150, 600), 50))
def test_many_seeds(first: int) -> None:
    failovers = 0
    for seed in range(first, first + 50):
        print("seed", seed)
        failovers += bool(simulate(seed).seen("+promoted-slave"))
    assert failovers > 25


def test_the_checks_catch_a_leader_without_a_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Group, "majority", 1)
    with pytest.raises(AssertionError, match="two winners"):
        list(map(simulate, range(0, 40, 2)))


def test_the_checks_catch_a_vote_that_was_not_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(State, "save", lambda state: state.epoch or state.environment.save())
    with pytest.raises(AssertionError, match="before it was saved"):
        list(map(simulate, range(20)))
