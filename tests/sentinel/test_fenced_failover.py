"""Failovers of simulated servers that use min-sync-replicas, driven by the real Sentinel logic."""

from __future__ import annotations

from dataclasses import replace

import pytest

from replication.election.ballot import FIELD, Mode
from replication.election.identity import Identity, tag
from sentinel.core import failover, fencing, gossip, membership
from sentinel.core.environment import ErrorReply
from sentinel.core.messages import Hello
from sentinel.core.model import Stage
from tests.sentinel import electors
from tests.sentinel.electors import Ledger, Node
from tests.sentinel.network import IP, Network
from tests.sentinel.world import Redis, Sentinel, World
from tests.support.soak import scaled

pytestmark = pytest.mark.long

TICK_MS, LEASE_MS = 100, 3000
UNKNOWN = 9999


class Member(Redis):
    """A simulated server. A primary writes in every tick, and replicas lag by a random amount."""

    group_id = "ours"
    store_ms = 0  # how long it takes to store a promise

    def __init__(self, world, port):
        self.node, self.kept, self.yields = Node(world.ledger), 0, False
        self.heard_at, self.promised_at = 0, {}
        super().__init__(world, port, UNKNOWN)
        world.later(world.rng.randrange(TICK_MS), self._tick)

    def start(self):
        super().start()
        self.upstream, self.is_informed, self.is_paused = UNKNOWN, False, False
        self.node.restart(self.kept, None)

    def crash(self, kept=...):
        self.kept = len(self.node.log) if kept is ... else kept
        self.node.is_primary = False
        self.kill()

    def reaches(self, other):
        is_running = other.alive and other.frozen_until <= self.world.now
        return is_running and not {(self, other), (other, self)} & self.world.cuts

    @property
    def link_up(self):
        return self.alive and self.node.is_linked

    def execute(self, socket, words):
        match words:
            case ["PING"] if self.upstream == UNKNOWN:
                return ErrorReply("NOPRIMARY")
            case ["SLAVEOF", "NO", "ONE"] | ["FAILOVER", *_]:
                return ErrorReply("ERR not allowed with min-sync-replicas")
            case ["SLAVEOF", _, port] if int(port) != self.upstream:
                self.upstream, self.node.source, self.node.is_primary = int(port), None, False
                self.node.elector.resign()
            case ["SHARDIS", "ELECT", "PROMISE" | "FLUSH" as verb, epoch, leader]:
                for other in self.world.servers if verb == "FLUSH" else ():
                    if other.node.source is self.node and self.reaches(other):
                        other.node.receive(len(self.node.log))
                if not (ballot := self.is_informed and self.node.promise(int(epoch), leader)):
                    return ErrorReply("STALE")
                self.upstream = UNKNOWN
                since = self.promised_at.setdefault(epoch, self.world.now)
                if self.world.now - since < self.store_ms:
                    return ErrorReply("TRYAGAIN")
                silent_ms = self.world.now - self.heard_at
                return str(replace(ballot, lease_ms=LEASE_MS, silent_ms=silent_ms))
            case ["SHARDIS", "ELECT", "LEAD", epoch, _, *flags]:
                if not self.node.lead(int(epoch)):
                    return ErrorReply("STALE")
                self.upstream, self.yields = None, bool(flags)
            case ["SHARDIS" | "SLAVEOF", *_]:
                pass
            case _:
                return super().execute(socket, words)
        return "OK"

    def _info(self):
        mode = Mode.ENFORCING if self.is_informed else Mode.DECIDING
        others = [one.port for one in self.world.servers if one is not self]
        self.extra_info = [
            "sentinel_state:ready",
            *map(":".join, self._identity().fields),
            f"{FIELD}:{replace(self.node.ballot(), mode=mode)}",
            *(f"slave{port}:ip=127.0.0.1,port={port}" for port in others),
        ]
        return super()._info().replace(f"master_port:{UNKNOWN}", "master_port:0")

    def _identity(self):
        world = self.world
        sentinels = tuple(tag("main", one.state.id) for one in world.sentinels)
        return Identity(self.group_id, sentinels, tuple(tag(one.run_id) for one in world.servers))

    def _tick(self):
        world, node = self.world, self.node
        world.later(TICK_MS, self._tick)
        if not self.alive or self.frozen_until > world.now:
            return
        if node.is_primary:
            node.write()
        elif node.is_linked:
            if self.reaches(world.hosts[self.upstream]):
                node.receive(world.rng.choice([0, 1, 2, 50]))
                self.heard_at = world.now
            else:
                node.source = None
        elif len(groups := [one.group for one in world.sentinels if self.reaches(one)]) > 1:
            if not self.is_informed:
                node.inform(max(x.config_epoch for x in groups), max(x.vote.epoch for x in groups))
                self.is_informed = True
            named = max(groups, key=lambda one: one.config_epoch).advertised.address.port
            for port in {named, self.upstream} - {UNKNOWN}:
                source = world.hosts[port]
                is_member = self._identity().lists(source.run_id)
                if is_member and self.reaches(source) and node.follow(source.node):
                    self.upstream = port


class Outsider(Member):
    """A primary that is no member, and whose epoch would win any election."""

    def __init__(self, world, port, group_id):
        super().__init__(world, port)
        self.group_id, self.node, self.orders = group_id, Node(Ledger()), []
        self.upstream, self.is_informed = None, True
        self.node.promise(1 << 30)
        self.node.lead(1 << 30)

    def execute(self, socket, words):
        self.orders.append(" ".join(words[:3]))
        return super().execute(socket, words)

    def _identity(self):
        return Identity(self.group_id, ("theirs",), (tag(self.run_id),))

    def _tick(self):
        pass


class Deployment(World):
    """Three simulated servers and three sentinels, which have already elected a primary.

    The sentinels use the timeouts that the documentation recommends.
    """

    def __init__(self, seed=0):
        Network.__init__(self, seed)
        self.facts, self.voter_restarts, self.ledger = {}, 0.0, Ledger()
        self.servers = [Member(self, port) for port in (1, 2, 3)]
        self.sentinels = [Sentinel(self, port, 2) for port in (1001, 1002, 1003)]
        for one in self.sentinels:
            one.group.policy.down_after_milliseconds = 5000
            one.group.policy.failover_timeout = 10_000
            one.save()
        self.settle()

    @property
    def newest_write(self):
        return max((log[-1] for log in self.ledger.told.values()), default=0)

    def await_write(self, ms=120_000):
        """Wait until a new write is confirmed, and return the simulated milliseconds it took."""
        since, first = self.now, next(self.ledger.ids)
        self.until(lambda: self.newest_write > first, ms)
        return self.now - since

    def settle(self):
        """End all faults, and return the primary once the group has caught up."""
        self.cuts.clear()
        self.delay_ms, self.loss = 2, 0
        for host in self.hosts.values():
            if not host.alive:
                host.start()

        def is_whole():
            return self.primary() and all(
                one.node.ballot().is_current and (one.node.is_primary or one.link_up)
                for one in self.servers
            )

        self.until(is_whole, 120_000)
        self.await_write()
        self.run(3000)
        self.until(is_whole, 120_000)
        return self.primary()

    def leader(self, stage):
        def found():
            failovers = ((one, one.group.failover) for one in self.sentinels if one.alive)
            return next((one for one, it in failovers if it and it.stage is stage), None)

        while not found():
            assert self.now < 600_000
            self.run(1)
        return found()

    def force_failover(self, sentinel):
        return sentinel.group.failover or failover.start(
            sentinel.state, sentinel.group, forced=True
        )


def test_a_crash_pauses_writes_for_little_more_than_its_detection():
    world = Deployment()
    world.servers[0].crash()
    assert world.await_write() < 7000


def test_a_primary_that_only_the_sentinels_miss_is_replaced_after_its_lease():
    world = Deployment()
    a, b, c = world.servers
    world.cuts |= {pair for one in world.sentinels for pair in ((a, one), (one, a))}
    world.until(lambda: b.node.is_primary or c.node.is_primary)
    assert a.node.is_primary
    assert world.now - max(b.heard_at, c.heard_at) >= LEASE_MS


def test_a_primary_that_restarts_at_once_is_replaced():
    world = Deployment()
    world.servers[0].crash(kept=3)
    world.servers[0].start()
    assert world.settle() is not world.servers[0]


def test_a_forced_failover_takes_votes_and_ballots():
    world = Deployment()
    a, b, c = world.servers
    world.isolate(world.sentinels[0], c)
    world.run(1000)
    world.force_failover(world.sentinels[0])
    world.run(12_000)
    assert "-failover-abort-not-elected" in world.sentinels[0].events
    assert a.node.is_primary
    world.force_failover(world.sentinels[1])
    world.until(lambda: b.node.is_primary and a.link_up, 5000)
    world.settle()


def test_the_old_primary_is_elected_again_if_the_leader_dies_after_fencing_it():
    world = Deployment()
    a = world.servers[0]
    world.force_failover(world.sentinels[0])
    world.until(lambda: world.leader(Stage.PROMOTION))
    world.sentinels[0].kill()
    world.cuts |= {(world.sentinels[0], one) for one in world.servers}
    assert {one.upstream for one in world.servers} == {UNKNOWN}
    world.await_write(30_000)
    assert a.node.is_primary
    assert not world.seen("+switch-master")


@pytest.mark.parametrize("stage", [Stage.SELECTION, Stage.PROMOTION])
def test_the_pause_after_a_leader_s_death_does_not_depend_on_failover_timeout(stage):
    world = Deployment()
    for one in world.sentinels:
        one.group.policy.failover_timeout = 180_000
    world.force_failover(world.sentinels[0])
    leader = world.leader(stage)
    while world.servers[0].node.is_primary:
        world.run(1)
    leader.kill()
    world.cuts |= {(leader, one) for one in world.servers}
    assert world.await_write() < 7000


@pytest.mark.parametrize("seed", range(3))
def test_a_leader_that_waits_for_slow_disks_may_finish(seed):
    world = Deployment(seed)
    old, epoch = world.primary(), world.sentinels[0].state.epoch
    for one in world.servers:
        one.store_ms = 6000
    world.force_failover(world.sentinels[0])
    world.run(15_000)
    assert world.primary() not in (None, old)
    assert {one.state.epoch for one in world.sentinels} == {epoch + 1}


def test_a_leader_that_answers_but_makes_no_progress_is_replaced():
    world = Deployment()
    for one in world.sentinels:
        one.group.policy.failover_timeout = 180_000
    world.force_failover(leader := world.sentinels[0])
    while world.servers[0].node.is_primary:
        world.run(1)
    world.cuts |= {(leader, one) for one in world.servers}
    assert world.await_write(30_000) < fencing.ELECTION_MS + fencing.STEP_MS_MAX + 3000


def test_a_member_with_a_later_promise_gets_an_election():
    world = Deployment()
    c = world.servers[2]
    c.node.promise(1 << 31)
    world.until(lambda: c.link_up, 10_000)
    assert world.settle() is world.servers[0]


def test_the_highest_position_wins_and_is_told_to_hand_over():
    world = Deployment()
    a, b, c = world.servers
    b.node.priority = 0
    world.cuts |= {(a, c), (c, a)}
    world.await_write()
    world.await_write()
    a.crash()
    world.await_write()
    assert (b.node.is_primary, b.yields) == (True, True)


def test_one_current_member_is_not_fenced_or_promoted():
    world = Deployment()
    a, b, _ = world.servers
    a.crash()
    b.crash(kept=None)
    b.start()
    votes = [one.group.vote for one in world.sentinels]
    world.run(60_000)
    assert [one.group.vote for one in world.sentinels] == votes
    a.node.is_durable = True
    assert world.settle() is a


@pytest.mark.parametrize("seed", range(3))
def test_a_ballot_from_before_a_restart_starts_no_election(seed):
    world = Deployment(seed)
    a, b, _ = world.servers
    sentinel = world.sentinels[0]
    a.crash()
    b.crash()
    b.start()
    world.run(100)
    for _ in range(2000):
        assert not fencing.can_succeed(sentinel.state, sentinel.group)
        world.run(1)


def test_after_three_crashes_all_three_are_awaited():
    world = Deployment()
    a, b, c = world.servers
    for one in world.servers:
        one.crash()
    b.start()
    c.start()
    world.run(60_000)
    assert not any(one.node.is_primary for one in (b, c))
    assert world.settle() is a


@pytest.mark.parametrize("group_id", ["theirs", "ours"], ids=["foreign", "unlisted"])
def test_an_outsider_neither_votes_nor_wins(group_id):
    world = Deployment()
    a, b, c = world.servers
    outsider = Outsider(world, 4, group_id)
    for one in world.sentinels:
        membership.add_replica(one.state, one.group, one.state.address(IP, outsider.port))
    world.run(5000)
    assert a.node.is_primary
    a.crash()
    c.crash()
    world.run(30_000)
    assert not b.node.is_primary
    a.node.is_durable = True
    world.settle()
    forbidden = "SHARDIS ELECT PROMISE", "SHARDIS ELECT LEAD"
    forbidden += ("SLAVEOF", "PUBLISH") * (group_id == "theirs")
    assert not [order for order in outsider.orders if order.startswith(forbidden)]


def test_a_member_that_is_too_old_neither_votes_nor_wins(monkeypatch):
    def info(one):
        return f"shardis_version:{versions.get(one, '0.10.0')}\r\n{real(one)}"

    world, real = Deployment(), Member._info
    a, b, c = world.servers
    versions = {c: "0.9.0"}
    monkeypatch.setattr(Member, "_info", info)
    world.run(5000)
    assert world.seen("+outdated")
    assert a.node.is_primary
    a.crash()
    world.run(30_000)
    assert (b.node.is_primary, c.node.is_primary) == (False, False)
    versions.clear()
    world.await_write()


def test_a_foreign_primary_at_the_primary_s_address_is_replaced():
    world = Deployment()
    a = world.servers.pop(0)
    a.crash()
    outsider = Outsider(world, a.port, "theirs")
    world.await_write(15_000)
    assert world.seen("+foreign")
    assert outsider.node.is_primary


def test_a_sentinel_that_monitors_another_group_moves_no_primary():
    world = Deployment()
    outsider = Outsider(world, 4, "theirs")
    hello = Hello(IP, 1003, world.sentinels[2].state.id, 99, "main", IP, outsider.port, 99)
    gossip.receive(world.sentinels[0].state, str(hello))
    world.run(10_000)
    assert not world.seen("+switch-master")
    assert world.primary() is world.servers[0]


def test_a_sentinel_follows_a_failover_to_a_member_that_it_has_not_discovered():
    world = Deployment()
    a, b, c = world.servers
    late = world.sentinels[2]
    world.isolate(late)
    late.group.replicas.remove(next(x for x in late.group.replicas if x.address.port == b.port))
    world.cuts |= {(a, c), (c, a)}
    world.await_write()
    world.await_write()
    a.crash()
    world.until(lambda: b.node.is_primary)
    world.cuts.clear()
    world.until(lambda: late.group.primary.address.port == b.port, 20_000)


def lose_a_vote_and_a_machine(world):
    """After a vote that elects nobody, take one replica's machine down, and restart the other."""
    _, b, c = world.servers
    world.isolate(world.sentinels[0])
    world.force_failover(world.sentinels[0])
    world.until(lambda: world.seen("-failover-abort-not-elected"))
    world.settle()
    c.crash()
    world.sentinels[2].kill()
    b.crash()
    b.start()
    world.await_write(30_000)


def test_writes_resume_after_a_vote_that_elected_nobody(monkeypatch):
    lose_a_vote_and_a_machine(Deployment())
    monkeypatch.setattr(electors, "promise_at_start", lambda _, *epochs: max(epochs))
    world = Deployment()
    with pytest.raises(AssertionError):
        lose_a_vote_and_a_machine(world)


def disturb(world):
    rng, hosts = world.rng, list(world.hosts.values())
    match rng.randrange(6):
        case 0:
            world.cuts.clear()
            world.isolate(*rng.sample(hosts, rng.randrange(1, 4)))
        case 1:
            world.cuts.add(tuple(rng.sample(hosts, 2)))
        case 2:
            rng.choice(hosts).frozen_until = world.now + rng.randrange(8000)
        case 3:
            world.delay_ms, world.loss = rng.choice((2, 50, 400)), rng.choice((0, 0.1))
        case 4:
            sentinel = rng.choice(world.sentinels)
            sentinel.kill()
            world.later(rng.randrange(5000), lambda: sentinel.alive or sentinel.start())
        case 5 if (sentinel := rng.choice(world.sentinels)).alive:
            world.force_failover(sentinel)


@pytest.mark.parametrize("seed", range(scaled(6, 300)))
def test_random_faults_lose_nothing_and_the_group_recovers(seed):
    world = Deployment(seed)
    rng = world.rng
    for _ in range(3):
        victim = rng.choice([world.primary(), *world.servers])
        for step in rng.sample(range(5), 5):
            if step:
                disturb(world)
            else:
                victim.crash(rng.choice([None, rng.randint(0, len(victim.node.log))]))
                world.later(rng.randrange(9000), lambda one=victim: one.alive or one.start())
            world.run(rng.randrange(4000))
        world.settle()


@pytest.mark.parametrize("seed", range(scaled(6, 300)))
def test_writes_resume_with_one_machine_down_once_the_faults_stop(seed):
    """Two members that hold the data, and two sentinels, must be enough."""
    world = Deployment(seed)
    rng = world.rng
    for _ in range(3):
        for _ in range(rng.randrange(1, 6)):
            disturb(world)
            world.run(rng.randrange(6000))
        world.cuts.clear()
        world.delay_ms, world.loss = 2, 0
        for one in world.sentinels:
            if not one.alive:
                one.start()
        lost = rng.randrange(3)
        world.servers[lost].crash()
        world.sentinels[lost].kill()
        world.sentinels[lost].start, start = lambda: None, world.sentinels[lost].start
        world.await_write()
        # Let a failover that is under way end. A restart during it would be a second failure.
        world.run(30_000)
        world.until(world.primary)
        replica = next(one for one in world.servers if one.alive and not one.node.is_primary)
        replica.crash(rng.randint(1, len(replica.node.log)))
        replica.start()
        world.await_write()
        world.sentinels[lost].start = start
        world.settle()
