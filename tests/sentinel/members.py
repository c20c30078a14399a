"""Simulates a group of servers and sentinels, to test which writes survive failovers.

The sentinels run the real Sentinel code. The servers are models of servers with the
`sentinel-group` directive: at startup, they use the real logic to choose between primary and
replica.

A server's data is just a list of writes. The primary adds and acknowledges one write every TICK_MS,
as long as it has a replica.
"""

from __future__ import annotations

from router.control.group.membership import decision
from router.control.group.membership.position import Position
from sentinel.commands.fields import fields_of
from sentinel.core import failover
from sentinel.core.environment import ErrorReply
from sentinel.core.selection import best_replica
from tests.sentinel.network import IP, Network
from tests.sentinel.world import Redis, Sentinel, World

TICK_MS, FENCE_MS, HANDOVER_MS = 200, 4000, 30_000
UNKNOWN = 9999
IDLE, WAITING, SWITCHING = "no-failover", "waiting-for-sync", "failover-in-progress"


def view_of(sentinel):
    state, group = sentinel.state, sentinel.group
    primary, *replicas = (
        {
            name: str(value)
            for name, value in fields_of(state, group, one).items()
            if value is not None
        }
        for one in group.servers
    )
    return decision.View.of(state.id, primary, (IP, group.advertised.address.port), replicas)


def request_failover(sentinel):
    state, group = sentinel.state, sentinel.group
    if not group.failover and best_replica(state, group):
        failover.start(state, group, forced=False, coordinated=True)


class Member(Redis):
    def __init__(self, world, port):
        self.data, self.has_volume = [], False
        super().__init__(world, port, UNKNOWN)
        world.later(world.rng.randrange(TICK_MS), self._tick)

    def start(self):
        super().start()
        self.upstream, self.awaits_sync, self.linked_at = UNKNOWN, True, None
        self.acks, self.state, self.exit_at = {}, IDLE, None
        self.is_nominated = False

    def wipe(self):
        self.data, self.has_volume = [], False

    @property
    def position(self):
        """This server's replication position, or None if it has nothing on disk."""
        # The time of the last write stands in for the offset. Times keep growing across elections,
        # so the epoch can always be 1.
        at = self.data[-1][0] if self.data else 0
        return Position(1, at, at, "id") if self.has_volume else None

    def terminate(self):
        if self.upstream:
            self.kill()
        else:
            self.exit_at = self.world.now + HANDOVER_MS

    def reaches(self, other):
        return other.alive and not {(self, other), (other, self)} & self.world.cuts

    @property
    def link_up(self):
        return (
            self.alive and self.linked_at is not None and self.world.now - self.linked_at <= TICK_MS
        )

    @property
    def replicas(self):
        recent = [one for one, at in self.acks.items() if self.world.now - at < FENCE_MS]
        return [one for one in recent if one.alive or (one, self) in self.world.cuts]

    def execute(self, socket, words):
        match words:
            case ["PING"] if self.upstream == UNKNOWN:
                return ErrorReply("NOPRIMARY")
            case ["FAILOVER", "ABORT"] if self.state != IDLE:
                self.state, self.upstream = IDLE, None
            case ["FAILOVER", "TO", _, port, _, ms] if self.state == IDLE and not self.upstream:
                self.state, self.target = WAITING, self.world.hosts[int(port)]
                self.abort_at = self.world.now + int(ms)
            case ["SLAVEOF", _, port] if self.state == IDLE:
                self._follow(None if port == "ONE" else int(port))
            case ["FAILOVER" | "SLAVEOF", *_]:
                return ErrorReply("ERR")
            case _:
                return super().execute(socket, words)
        return "OK"

    def _follow(self, port):
        if port != self.upstream:
            self.awaits_sync |= self.upstream is None
            self.upstream, self.linked_at, self.acks = port, None, {}

    def _info(self):
        self.offset = len(self.data)
        self.priority = 0 if (self.awaits_sync and not self.is_nominated) or self.exit_at else 100
        since = self.linked_at
        self.link_down_seconds = -1 if since is None else (self.world.now - since) // 1000
        self.extra_info = [
            f"sentinel_state:{'asking' if self.upstream == UNKNOWN else 'ready'}",
            f"member_position:{self.position or 'none'}",
            *("loading:0", f"master_failover_state:{self.state}", "# Keyspace"),
            *["db0:keys=1"] * bool(self.data),
        ]
        return super()._info().replace(f"master_port:{UNKNOWN}", "master_port:0")

    def _tick(self):
        self.world.later(TICK_MS, self._tick)
        if not self.alive:
            return
        if self.upstream == UNKNOWN:
            self._ask()
        elif self.state != IDLE:
            self._swap_roles()
        elif self.upstream:
            self._replicate(self.world.hosts[self.upstream])
            self._stand_in()
        elif self.replicas:
            self._write()
        if self.exit_at:
            self._hand_over()

    def _views(self):
        return [view_of(one) for one in self.world.sentinels if self.reaches(one)]

    def _others(self):
        return {
            (IP, one.port): decision.info_fields(one._info()) if self.reaches(one) else None
            for one in self.world.servers
            if one is not self
        }

    def _ask(self):
        named = decision.named_primary(views := self._views(), 3)
        if named == (IP, self.port):
            held = {"has_data": bool(self.data), "position": self.position}
            if not decision.obstacle(views, self._others(), **held, needs_replica=True):
                self._follow(None)
                self.has_volume = True
        elif named:
            self._follow(named[1])

    def _stand_in(self):
        if self.link_up:
            self.is_nominated = False
            return
        others = self._others()
        if named := others.pop(decision.named_primary(self._views(), 3), None):
            self.is_nominated = decision.is_successor(
                named, list(others.values()), has_data=bool(self.data), position=self.position
            )

    def _replicate(self, source):
        if self.reaches(source) and (source.link_up or not source.upstream):
            self.data, self.awaits_sync, self.has_volume = list(source.data), False, True
            self.linked_at = source.acks[self] = self.world.now

    def _write(self):
        if sum(one.upstream == self.port and one.data == self.data for one in self.replicas) == 2:
            self.world.confirmed.update(self.data)
        self.data.append((self.world.now, self.port))
        self.world.acknowledged.add(self.data[-1])

    def _swap_roles(self):
        target = self.target
        if self.state == SWITCHING:
            if self.reaches(target):
                self.state = IDLE
                (target if target.data == self.data else self)._follow(None)
        elif self.reaches(target) and target.data == self.data:
            self.state = SWITCHING
            self._follow(target.port)
        elif self.world.now > self.abort_at:
            self.state = IDLE

    def _hand_over(self):
        named = decision.named_primary(self._views(), 3)
        if self.upstream:
            is_done = (
                named == (IP, self.upstream) and len(self.world.hosts[self.upstream].replicas) == 2
            )
        else:
            is_done = not self.replicas
            request_failover(next(filter(self.reaches, self.world.sentinels)))
        if is_done or self.world.now > self.exit_at:
            self.kill()


class Deployment(World):
    """Three simulated servers and three sentinels, with the timeouts that the docs recommend.

    The constructor runs the simulation until the sentinels have discovered the whole group.
    """

    def __init__(self, seed):
        Network.__init__(self, seed)
        self.facts, self.voter_restarts = {}, 0.0
        self.acknowledged, self.confirmed = set(), set()  # confirmed: by WAIT 2
        self.servers = [Member(self, port) for port in (1, 2, 3)]
        self.sentinels = [Sentinel(self, port, 2) for port in (1001, 1002, 1003)]
        for one in self.sentinels:
            one.group.policy.down_after_milliseconds = 5000
            one.group.policy.failover_timeout = 10_000
            one.save()
        self.until(lambda: all(len(one.group.nodes) == 5 for one in self.sentinels))
        self.run(1000)

    def recover(self):
        """End all faults, wait for a working primary, and return the acknowledged writes it lacks.

        Fail if it lacks a write that both replicas had confirmed, as with WAIT 2.
        """
        self.cuts.clear()
        for host in self.hosts.values():
            if not host.alive:
                host.start()
        since = self.now
        self.until(lambda: self.primary() and max(self.confirmed)[0] > since, 120_000)
        kept = set(self.primary().data)
        assert self.confirmed <= kept, "a confirmed write was lost"
        return self.acknowledged - kept
