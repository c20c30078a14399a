"""Tests the rules of the Sentinel protocol, one per test, in simulated time."""

from __future__ import annotations

import pytest

from sentinel.core import election, failover, gossip, membership
from sentinel.core.environment import ErrorReply
from sentinel.core.link import PENDING_MAX
from sentinel.core.model import Vote
from tests.sentinel.network import IP
from tests.sentinel.world import Redis, Sentinel, World


def fail_over(world: World) -> Redis | None:
    world.servers[0].kill()
    world.until(world.primary)
    return world.primary()


def test_a_returning_primary_becomes_a_replica() -> None:
    world = World()
    promoted = fail_over(world)
    world.servers[0].start()
    world.until(world.primary)
    assert world.primary() is promoted
    assert world.seen("+convert-to-slave")


@pytest.mark.parametrize("error", ["DAMAGED data was lost", "STUCK Shard 1 is down"])
def test_a_primary_that_fails_ping_is_replaced_and_demoted(error: str) -> None:
    world = World()
    world.servers[0].pong = ErrorReply(error)
    world.until(lambda: world.seen("+convert-to-slave") and world.servers[0].upstream)
    assert world.seen("+switch-master")


@pytest.mark.parametrize(
    ("worse", "better"),
    [
        ({"offset": 9}, {"priority": 1}),
        ({"offset": 1}, {"offset": 2}),
        ({"offset": 2**32 - 1}, {"offset": 2**32}),
        ({"run_id": "b" * 40}, {"run_id": "a" * 40}),
        ({"priority": 0, "offset": 9}, {}),
        ({"link_down_seconds": 600, "priority": 1}, {}),
        ({"pong": ErrorReply("MISCONF disk"), "priority": 1}, {}),
    ],
)
def test_the_best_replica_is_promoted(worse: dict[str, object], better: dict[str, object]) -> None:
    world = World()
    vars(world.servers[1]).update(worse)
    world.run(1500)
    vars(world.servers[2]).update(better)
    world.servers[0].kill()
    world.until(lambda: world.seen("+promoted-slave"))
    assert [server for server in world.servers[1:] if not server.upstream] == [world.servers[2]]


@pytest.mark.parametrize(
    ("worse", "better"),
    [
        ({"replid": "old", "offset": 900}, {"replid": "new", "offset": 5}),
        ({"replid": "new", "offset": 900}, {"replid": "not yet seen", "offset": 901}),
        ({"replid": "never synced", "offset": 0}, {"replid": "old", "offset": 900}),
    ],
)
def test_offsets_rank_replicas_only_within_the_latest_history(
    worse: dict[str, object], better: dict[str, object]
) -> None:
    world = World()
    for replid in ("old", "new"):
        world.servers[0].replid = replid
        world.run(11_000)
    vars(world.servers[1]).update(worse)
    vars(world.servers[2]).update(better)
    world.servers[0].kill()
    world.until(lambda: world.seen("+promoted-slave"))
    assert [server for server in world.servers[1:] if not server.upstream] == [world.servers[2]]


def test_a_minority_cannot_fail_over_even_with_a_quorum() -> None:
    world = World(sentinels=5, quorum=2)
    world.isolate(*world.sentinels[:2], world.servers[1])
    world.run(15_000)
    assert world.seen("-failover-abort-not-elected")
    assert not world.seen("+elected-leader")


def test_a_stale_sentinel_does_not_undo_a_failover() -> None:
    world = World()
    world.isolate(world.sentinels[0], world.servers[0])
    world.until(lambda: world.seen("+failover-end"))
    world.cuts.clear()
    world.until(world.primary)
    assert world.primary() is not world.servers[0]


@pytest.mark.parametrize("limit", [1, 2])
def test_parallel_syncs_limits_concurrent_resyncs(limit: int) -> None:
    world = World(sentinels=1, quorum=1, servers=6)
    policy = world.sentinels[0].group.policy
    policy.parallel_syncs, policy.failover_timeout = limit, 60_000
    syncing = []

    def done() -> object:
        syncing.append(sum(s.synced_at > world.now for s in world.servers if s.upstream))
        return world.primary()

    world.servers[0].kill()
    world.until(done)
    assert max(syncing) == limit


def test_a_failover_that_times_out_reconfigures_the_rest_at_once() -> None:
    world = World(servers=4)
    for server in world.servers:
        server.sync_ms = 100_000
    fail_over(world)
    assert world.seen("+failover-end-for-timeout") == world.seen("+slave-reconf-sent-be") != []


@pytest.mark.parametrize("victim", ["leader", "new primary", "leader's memory"])
def test_the_group_converges_after_a_loss_in_mid_failover(victim: str) -> None:
    world = World(servers=4)
    world.servers[0].kill()
    world.until(lambda: world.seen("+promoted-slave"))
    (leader,) = world.seen("+promoted-slave")
    promoted = world.hosts[leader.group.advertised.address.port]
    assert leader.group.failover is not None
    if victim == "leader's memory":
        membership.reset_group(leader.state, leader.group)
    else:
        (leader if victim == "leader" else promoted).kill()
    world.until(world.primary)
    assert (world.primary() is promoted) == promoted.alive


def test_a_stalled_sentinel_waits_out_tilt_before_acting() -> None:
    world = World(sentinels=1, quorum=1)
    sentinel = world.sentinels[0]
    sentinel.frozen_until = world.now + 3000
    sentinel.events.clear()
    fail_over(world)
    assert sentinel.events[:3] == ["+tilt", "-tilt", "+sdown"]


def test_a_sentinel_that_cannot_save_neither_votes_nor_leads() -> None:
    world = World()
    for sentinel in world.sentinels[1:]:
        sentinel.disk_full = True
        assert not failover.start(sentinel.state, sentinel.group, forced=True)
    world.servers[0].kill()
    world.run(10_000)
    assert world.seen("+vote-for-leader") == world.sentinels[:1]
    assert not world.seen("+elected-leader")
    world.sentinels[1].disk_full = False
    world.until(world.primary)


def test_one_process_at_two_addresses_has_one_vote() -> None:
    world = World(sentinels=5)
    for sentinel in world.sentinels[2:]:
        sentinel.kill()
    world.hosts[world.sentinels[2].port] = world.sentinels[1]
    world.sentinels[1].group.policy.quorum = 5  # it only votes
    world.servers[0].kill()
    world.run(10_000)
    assert world.seen("+try-failover")
    assert not world.seen("+elected-leader")


def test_a_replaced_or_moved_sentinel_is_counted_once() -> None:
    world = World()
    observer, replaced, moved = world.sentinels
    replaced.kill()
    successor = Sentinel(world, replaced.port, 2)
    moved.state.settings.announce_port, world.hosts[2000] = 2000, moved
    world.run(5000)
    ports = {id: peer.address.port for id, peer in observer.group.peers.items()}
    assert ports == {successor.state.id: successor.port, moved.state.id: 2000}


def test_loading_counts_as_healthy_until_the_reboot_period_ends() -> None:
    world = World(sentinels=1, quorum=1)
    world.sentinels[0].group.policy.master_reboot_down_after_period = 6000
    primary = world.servers[0]
    primary.kill()
    primary.start()
    primary.pong = ErrorReply("LOADING dataset")
    world.run(5000)
    assert not world.seen("+sdown")
    world.until(lambda: world.seen("+switch-master"))


def test_a_busy_script_is_killed() -> None:
    world = World(sentinels=1)
    world.servers[0].pong = ErrorReply("BUSY script")
    world.until(lambda: world.seen("-sdown"))
    assert world.servers[0].pong == "PONG"


def test_requests_to_a_silent_server_are_bounded() -> None:
    world = World(sentinels=1)
    sentinel = world.sentinels[0]
    sentinel.state.timings.ping_period = 1
    world.isolate(world.servers[0])
    world.run(12_000)
    assert len(sentinel.group.primary.link.pending) == PENDING_MAX


def test_a_configuration_is_adopted_only_once_its_hostname_resolves() -> None:
    sentinel = World(sentinels=1).sentinels[0]
    sentinel.state.settings.resolve_hostnames = True
    hello = f"{IP},9,{'a' * 40},5,main,replica,2,5"
    gossip.receive(sentinel.state, hello)
    assert (sentinel.group.config_epoch, sentinel.group.primary.address.port) == (0, 1)
    sentinel.names["replica"] = IP
    gossip.receive(sentinel.state, hello)
    assert sentinel.group.config_epoch == 5
    assert [server.address.port for server in sentinel.group.servers] == [2, 3, 1]


def test_the_largest_epoch_does_not_overflow_the_config_file() -> None:
    sentinel = World(sentinels=1).sentinels[0]
    election.answer(sentinel.state, IP, 1, Vote("a" * 40, election.EPOCH_MAX))
    assert not failover.start(sentinel.state, sentinel.group, forced=True)
    sentinel.start()
    assert sentinel.state.epoch == election.EPOCH_MAX


def test_scripts_learn_of_a_failover() -> None:
    world = World(servers=2)
    for sentinel in world.sentinels:
        policy = sentinel.group.policy
        policy.notification_script, policy.client_reconfig_script = "notify", "reconfigure"
    fail_over(world)
    for sentinel in world.sentinels:
        role = "leader" if "+promoted-slave" in sentinel.events else "observer"
        assert ["reconfigure", "main", role, "start", IP, "1", IP, "2"] in sentinel.scripts
        assert ["notify", "+switch-master", f"main {IP} 1 {IP} 2"] in sentinel.scripts


def test_info_requests_do_not_pile_up_at_a_slow_server() -> None:
    world = World(sentinels=1, quorum=1, servers=1)
    sentinel, sent = world.sentinels[0], []
    sentinel.sending = lambda words: sent.append(words[0])
    sentinel.state.timings.info_period = 100
    world.servers[0].frozen_until = world.now + 450
    world.run(450)
    assert sent.count("INFO") == 1
    world.until(lambda: sent.count("INFO") > 1, ms=1000)
