"""Simulates sequences of failures in a `sentinel-group`, and checks for lost writes."""

from __future__ import annotations

import pytest

from router.control.group.membership import decision
from sentinel.core import failover
from sentinel.core.model import Stage
from tests.sentinel.members import SWITCHING, UNKNOWN, WAITING, Deployment, request_failover
from tests.support.soak import scaled

pytestmark = pytest.mark.long


@pytest.fixture(params=range(scaled(1, 30)))
def world(request):
    return Deployment(request.param)


def restart(server, kept=None):
    server.kill()
    server.data, server.has_volume = server.data[:kept], kept != 0
    server.start()


def test_an_isolated_primary_stops_writing_before_its_successor_starts(world):
    old, cut_at = world.servers[0], world.now
    world.isolate(old, world.sentinels[0])
    world.until(lambda: max(world.acknowledged)[1] != old.port)
    world.run(2000)
    assert cut_at < old.data[-1][0] < cut_at + 5000
    assert old.data[-1] < min(write for write in world.acknowledged if write[1] != old.port)
    assert world.recover()


def test_an_isolated_replica_changes_nothing(world):
    world.isolate(world.servers[1], world.sentinels[1])
    world.run(12_000)
    assert max(world.acknowledged)[0] > world.now - 500
    assert not world.recover()
    assert world.primary() is world.servers[0]


@pytest.mark.parametrize("kept", [0, 3, None], ids=["empty", "truncated", "intact"])
def test_a_primary_that_returns_before_the_failover_is_replaced(world, kept):
    restart(world.servers[0], kept)
    world.recover()
    assert world.primary() is not world.servers[0]


@pytest.mark.parametrize("kept", [0, 3])
def test_a_restarted_replica_is_not_elected_before_it_has_synced(world, kept):
    restart(world.servers[1], kept)
    world.servers[0].kill()
    world.until(world.primary)
    assert world.primary() is world.servers[2]
    world.recover()


def test_a_replica_that_restarts_after_its_selection_is_not_promoted(world):
    world.servers[0].kill()
    while not (leaders := world.seen("+selected-slave")):
        assert world.now < 120_000
        world.run(1)
    restart(world.hosts[leaders[0].group.failover.chosen.address.port], 3)
    world.recover()


def test_the_successor_dies_before_its_predecessor_resyncs(world):
    old = world.servers[0]
    old.kill()
    world.until(world.primary)
    world.run(2000)
    world.primary().kill()
    restart(old, 3)
    world.until(world.primary)
    assert world.primary() is not old
    world.recover()


@pytest.mark.parametrize("stop", ["terminate", "kill"])
@pytest.mark.parametrize("swaps_addresses", [False, True])
def test_everything_restarts_with_one_replica_stale_and_one_empty(world, stop, swaps_addresses):
    primary, stale, empty = world.servers
    stale.kill()
    world.run(1000)
    for server in (primary, empty):
        getattr(server, stop)()
    world.until(lambda: not primary.alive, 1000)
    for sentinel in world.sentinels:
        sentinel.kill()
    empty.wipe()
    if swaps_addresses:
        primary.data, stale.data = stale.data, primary.data
    assert not world.recover()


def test_an_election_does_not_depose_a_primary_that_has_just_resumed(world):
    for server in world.servers:
        server.kill()
    while not world.seen("+try-failover"):
        assert world.now < 120_000
        world.run(1)
    world.cuts |= {(one, other) for one in world.sentinels for other in world.sentinels}
    for server in world.servers:
        server.start()
    world.run(3000)  # the votes are delayed until the replicas have synced
    assert not world.recover()
    assert world.primary() is world.servers[0]


@pytest.mark.parametrize("kept", [0, 3], ids=["lost", "rolled back"])
def test_the_newest_replica_replaces_a_primary_that_has_lost_data(world, kept):
    for server, count in zip(world.servers, (kept, 4, None), strict=True):
        restart(server, count)
    world.recover()
    assert world.primary() is world.servers[2]


def test_an_empty_primary_waits_for_the_operator_while_a_member_is_missing(world):
    world.servers[1].kill()
    restart(world.servers[0], 0)
    restart(world.servers[2])
    world.run(30_000)
    assert all(server.upstream for server in world.servers)
    world.servers[2].awaits_sync = False  # simulates shardctl accept-loss
    world.until(world.primary)
    world.recover()
    assert world.primary() is world.servers[2]


def test_a_minority_of_the_sentinels_makes_no_primary(world):
    world.isolate(world.servers[0], world.sentinels[0])
    restart(world.servers[0])
    world.run(20_000)
    assert world.servers[0].upstream == UNKNOWN
    world.recover()


def test_a_rolling_restart_loses_nothing(world):
    for server, sentinel in zip(world.servers, world.sentinels, strict=True):
        server.terminate()
        world.until(lambda server=server: not server.alive, 10_000)
        sentinel.kill()
        world.run(1000)
        assert max(world.acknowledged)[0] > world.now - 500
        assert not world.recover()


STEPS = {
    "election": lambda attempt, primary: True,
    "selected": lambda attempt, primary: attempt.chosen,
    "paused": lambda attempt, primary: primary.state == WAITING,
    "demoted": lambda attempt, primary: primary.state == SWITCHING,
    "promoted": lambda attempt, primary: primary.upstream and not primary.target.upstream,
    "committed": lambda attempt, primary: attempt.stage is Stage.RECONFIGURATION,
}


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("victims", ["leader", "target", "leader and target"])
def test_a_handover_survives_a_kill_at_each_step(world, step, victims):
    leader = world.sentinels[1]
    request_failover(leader)
    attempt = leader.group.failover
    while not STEPS[step](attempt, world.servers[0]):
        assert leader.group.failover is attempt
        world.run(1)
    if "leader" in victims:
        leader.kill()
    if "target" in victims:
        world.hosts[attempt.chosen.address.port if attempt.chosen else 2].kill()
    since = world.now + 1000
    world.until(lambda: world.primary() and max(world.acknowledged)[0] > since, 120_000)
    assert not world.recover()


def test_the_checks_catch_a_forced_failover():
    world = Deployment(0)
    leader = world.sentinels[0]
    failover.start(leader.state, leader.group, forced=True)
    assert world.recover()


def test_the_checks_catch_a_primary_that_resumes_unasked(monkeypatch):
    world = Deployment(0)
    monkeypatch.setattr(decision, "obstacle", lambda *_, **held: "")
    restart(world.servers[0], 3)
    with pytest.raises(AssertionError, match="a confirmed write was lost"):
        world.recover()
