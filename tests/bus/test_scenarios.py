"""Tests the rules of the cluster bus protocol, one per test, on a simulated network.

By default, nodes 0, 1 and 2 are primaries. Further nodes are their replicas, assigned round-robin:
node 3 replicates node 0, node 4 replicates node 1, and so on.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from cluster.bus.core import assignment, election, machine, manual, ownership
from cluster.bus.core.packets import FAIL, Kind
from protocol.errors import CommandError
from tests.bus.checked import TIMEOUT_MS, CheckedMember, CheckedWorld


@pytest.fixture
def world() -> CheckedWorld:
    return CheckedWorld()


def configure(member: CheckedMember, **changes: object) -> None:
    member.handle(machine.configure, replace(member.state.settings, **changes))


def follows(replica: CheckedMember, primary: CheckedMember) -> bool:
    return replica.state.myself.leader.id == primary.id


@pytest.mark.parametrize("offsets", [(1, 100), (2**32 - 1, 2**32 + 1)])
def test_the_replica_with_the_most_data_wins(offsets: tuple[int, int]) -> None:
    world = CheckedWorld(3, 4)
    old, behind, ahead = world.members[::3]
    behind.offset, ahead.offset = offsets
    old.crash()
    world.until(lambda: ahead.accepts_writes and follows(behind, ahead))
    old.restart()
    world.until(lambda: follows(old, ahead) or old.accepts_writes)
    assert follows(old, ahead)


@pytest.mark.parametrize(("age_ms", "no_failover"), [(None, False), (60_000, False), (0, True)])
def test_an_ineligible_replica_needs_force(
    world: CheckedWorld, age_ms: int | None, no_failover: bool
) -> None:
    primary, replica = world.members[::3]
    replica.data_age_ms = age_ms
    configure(replica, no_failover=no_failover)
    primary.crash()
    world.run(4 * TIMEOUT_MS)
    assert not any(member.accepts_writes for member in world.members)
    replica.command("FAILOVER", "FORCE")
    world.until(lambda: replica.accepts_writes)


def test_a_replica_with_a_stopped_link_needs_takeover(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    replica.is_electable = False
    primary.crash()
    world.run(4 * TIMEOUT_MS)
    assert replica.state.myself.is_replica
    with pytest.raises(CommandError, match="stopped applying"):
        replica.command("FAILOVER", "FORCE")
    replica.command("FAILOVER", "TAKEOVER")
    world.until(lambda: replica.accepts_writes)


def test_a_manual_failover_waits_for_the_final_offset(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    primary.offset = 50
    replica.command("FAILOVER")
    world.run(manual.TIMEOUT_MS)
    assert assignment.take(primary.state).pause_until
    world.run(manual.PAUSE_MS)
    assert not assignment.take(primary.state).pause_until
    assert follows(replica, primary)
    replica.command("FAILOVER")
    replica.offset = 50
    world.until(lambda: follows(primary, replica))
    assert assignment.take(primary.state)[1:5] == (True, replica.ip, 6379, 0)


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_pending_manual_failover_skips_the_best_replicas_delay(is_behind: bool) -> None:
    world = CheckedWorld(3, 4)
    primary, asked, other = world.members[::3]
    asked.offset, other.offset = 50, 50 + is_behind
    world.run(TIMEOUT_MS)
    asked.command("FAILOVER")
    primary.crash()
    world.until(lambda: asked.state.myself.leader.flags & FAIL or world.winners)
    world.run(election.DELAY_MS[0] // 2)
    assert bool(world.winners) != is_behind
    world.until(lambda: (other if is_behind else asked).accepts_writes)


@pytest.mark.parametrize("doubter", ["primary", "replica"])
def test_equal_offsets_need_a_shared_history(world: CheckedWorld, doubter: str) -> None:
    primary, replica = world.members[::3]
    primary.offset = replica.offset = 50
    if doubter == "primary":
        primary.synced_replicas = []
    else:
        replica.data_age_ms = None
    replica.command("FAILOVER")
    world.run(manual.TIMEOUT_MS // 2)
    assert not world.winners
    primary.synced_replicas, replica.data_age_ms = None, 0
    world.until(lambda: follows(primary, replica))


@pytest.mark.parametrize(("connections", "promoted"), [(1, False), (2, True)])
def test_behind_nat_a_manual_failover_needs_all_replicas(connections: int, promoted: bool) -> None:
    world = CheckedWorld(3, 4)
    primary, replica = world.members[0], world.members[3]
    assert len(primary.state.myself.replicas) == 2
    primary.synced_replicas = [("192.0.2.1", 6379)] * connections
    replica.command("FAILOVER")
    world.run(manual.TIMEOUT_MS)
    assert follows(primary, replica) == promoted


def test_a_replica_that_missed_its_primarys_last_epoch_is_elected(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    world.isolated = {replica.ip}
    assert primary.command("BUMPEPOCH").startswith(b"+BUMPED")
    world.run(TIMEOUT_MS)
    primary.crash()
    world.run(TIMEOUT_MS)
    world.isolated = set()
    world.until(lambda: replica.accepts_writes)


def test_the_primary_stays_paused_while_the_winner_is_promoted(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    replica.command("FAILOVER")
    for _ in range(manual.TIMEOUT_MS):
        world.run(1)
        replica.is_healthy = not world.winners
    world.run(manual.TIMEOUT_MS // 2)
    assert world.winners
    assert assignment.take(primary.state).pause_until


def test_takeover_needs_no_majority(world: CheckedWorld) -> None:
    for primary, replica in zip(world.members[:3], world.members[3:], strict=True):
        primary.crash()
        replica.command("FAILOVER", "TAKEOVER")
    world.until(world.has_converged)
    world.until(lambda: len({one.state.myself.config_epoch for one in world.members[3:]}) == 3)


def test_a_sick_primary_goes_silent_but_hears_of_its_successor(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    primary.is_healthy = False
    assert world.until(lambda: not primary.accepts_writes) < TIMEOUT_MS
    world.until(lambda: follows(primary, replica))
    primary.is_healthy = True
    world.until(world.has_converged)


def test_a_vote_that_cannot_be_saved_is_not_sent(world: CheckedWorld) -> None:
    world.members[0].disk_is_full = world.members[1].disk_is_full = True
    world.members[5].command("FAILOVER", "FORCE")
    world.run(TIMEOUT_MS)
    assert [len(member.votes) for member in world.members[:3]] == [0, 0, 1]
    assert not world.winners


def test_update_corrects_a_primary_whose_successor_is_down(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    primary.crash()
    world.until(world.has_converged)
    replica.crash()
    primary.restart()
    world.until(lambda: follows(primary, replica))
    assert primary.state.stats.received[Kind.UPDATE]


@pytest.mark.parametrize(("barrier", "movers"), [(1, 1), (2, 0)])
def test_a_spare_replica_migrates_to_an_orphan(barrier: int, movers: int) -> None:
    world = CheckedWorld(3, 5)
    for member in world.members:
        configure(member, migration_barrier=barrier)
    world.members[5].crash()
    world.run(12_000)
    assert sum(one.is_up and follows(one, world.members[2]) for one in world.members[3:]) == movers


def test_forget_spreads_to_every_node(world: CheckedWorld) -> None:
    *rest, gone = world.members
    rest[0].command("FORGET", gone.id)
    world.run(3 * TIMEOUT_MS)
    assert not any(gone.id in member.file for member in rest)


def test_a_primary_that_lost_its_identity_is_replaced(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    primary.file = ""
    primary.restart()
    world.until(lambda: replica.accepts_writes)
    assert b"master,fail,noaddr" in replica.command("NODES")


def test_a_node_is_found_at_its_new_address(world: CheckedWorld) -> None:
    primary, replica = world.members[::3]
    world.by_ip["10.9.9.9"] = world.by_ip.pop(primary.ip)
    primary.ip = "10.9.9.9"
    primary.restart()
    world.until(world.has_converged)
    assert assignment.take(replica.state).primary_ip == "10.9.9.9"


def test_the_keys_of_a_lost_slot_are_deleted_once(world: CheckedWorld) -> None:
    source, target = world.members[:2]
    target.command("SETSLOT", 7, "IMPORTING", source.id)
    target.command("SETSLOT", 7, "NODE", target.id)
    world.until(world.has_converged)
    assert [assignment.take(source.state).lost_slots for _ in range(2)] == [[7], []]


def test_stray_keys_are_claimed_or_marked_as_importing(world: CheckedWorld) -> None:
    member, other = world.members[0], world.members[2]
    member.command("DELSLOTS", 0)
    member.handle(ownership.adopt_keys, [0, 1, 16383])
    assert f" 0-5460 [16383-<-{other.id}]\n" in member.file


def test_shard_messages_stay_within_the_shard(world: CheckedWorld) -> None:
    world.run(TIMEOUT_MS)
    world.members[0].handle(machine.publish, b"all", b"1", False)
    world.members[0].handle(machine.publish, b"shard", b"2", True)
    world.run(100)
    assert [len(member.messages) for member in world.members] == [0, 1, 1, 2, 1, 1]
    assert world.members[3].messages == [(b"all", b"1", False), (b"shard", b"2", True)]


def test_only_the_link_that_overflows_is_closed(world: CheckedWorld) -> None:
    world.run(TIMEOUT_MS)
    sender = world.members[0]
    configure(sender, send_buffer_bytes_max=100_000)
    world.isolated = {world.members[5].ip}
    for _ in range(2):
        sender.handle(machine.publish, b"channel", bytes(60_000), False)
        world.run(10)
    assert b"links_buffer_limit_exceeded:1\r\n" in sender.command("INFO")
    assert [len(member.messages) for member in world.members] == [0, 2, 2, 2, 2, 0]


def test_a_demoted_node_is_listed_only_while_it_has_its_primarys_data() -> None:
    world = CheckedWorld(1, 0)
    primary, spare = world.members[0], world.add()
    spare.command("MEET", primary.ip, 6379)
    world.until(world.has_converged)
    spare.command("REPLICATE", primary.id)
    spare.offset = 0
    for _ in range(300):
        world.run(1)
        assert spare.id.encode() not in primary.command("SLOTS")
    for offset in (5, 0):
        spare.offset = offset
        world.run(110)  # one tick, so sooner than the next ping
        assert (spare.id.encode() in primary.command("SLOTS")) == bool(offset)
