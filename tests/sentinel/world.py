"""Runs the real Sentinel logic against simulated Redis servers, on a simulated network.

Every run checks these rules of Sentinel elections:

- An epoch has at most one elected leader and one primary.
- A sentinel votes at most once per epoch.
- A vote is on disk before it is sent.
"""

from __future__ import annotations

from collections.abc import Sequence

from sentinel.config.statements import dump, restore
from sentinel.core import election, gossip, machine
from sentinel.core.environment import Receiver, Value
from sentinel.core.messages import Hello
from sentinel.core.model import Group, Vote
from sentinel.core.state import State
from tests.sentinel.network import IP, Host, Network, Socket


class Redis(Host):
    extra_info: Sequence[str] = ()

    def __init__(self, world: World, port: int, upstream: int | None) -> None:
        super().__init__(world, port)
        self.world, self.upstream = world, upstream
        self.priority, self.offset = 100, 0
        self.link_down_seconds = 1  # reported while the link is down
        self.sync_ms, self.synced_at = 200, 0
        self.pong: Value = "PONG"
        self.replid = ""
        self.start()

    def start(self) -> None:
        self.alive, self.run_id = True, self.world.rng.randbytes(20).hex()

    @property
    def link_up(self) -> bool:
        primary = self.world.hosts.get(self.upstream or 0)
        reachable = primary and primary.alive and (primary, self) not in self.world.cuts
        return bool(self.alive and reachable and self.world.now >= self.synced_at)

    def execute(self, socket: Socket, words: Sequence[str]) -> Value:
        match words:
            case ["PING"]:
                return self.pong
            case ["INFO"]:
                return self._info()
            case ["SUBSCRIBE", _]:
                socket.subscribed = True
            case ["PUBLISH", channel, text]:
                for other in self.sockets:
                    if other.subscribed:
                        other.reply(["message", channel, text])
            case ["SLAVEOF", _, port]:
                self.upstream = None if port == "ONE" else int(port)
                assert self.upstream != self.port, "a server replicates itself"
                self.synced_at = self.world.now + self.sync_ms
            case ["CLIENT", "KILL", _, kind]:
                for other in list(self.sockets):
                    if other is not socket and other.subscribed == (kind == "pubsub"):
                        other.reset()
            case ["SCRIPT", "KILL"]:
                self.pong = "PONG"
        return "OK"

    def _info(self) -> str:
        lines = [f"run_id:{self.run_id}", f"role:{'slave' if self.upstream else 'master'}"]
        lines.append(f"master_replid:{self.replid}")
        if self.upstream:
            lines += [f"master_host:{IP}", f"master_port:{self.upstream}"]
            lines += [f"slave_priority:{self.priority}", f"slave_repl_offset:{self.offset}"]
            down = f"master_link_down_since_seconds:{self.link_down_seconds}"
            lines.append("master_link_status:up" if self.link_up else down)
        for index, other in enumerate(self.world.servers):
            if other.upstream == self.port and other.link_up:
                lines.append(f"slave{index}:ip={IP},port={other.port},state=online")
        return "\r\n".join([*lines, *self.extra_info])


class Sentinel(Host):
    """A simulated sentinel, which runs the real sentinel logic and provides its I/O.

    It implements the `Environment` protocol. Only its config, in `disk`, survives a restart.
    """

    def __init__(self, world: World, port: int, quorum: int) -> None:
        super().__init__(world, port)
        self.world = world
        self.disk = [
            ["monitor", "main", IP, "1", str(quorum)],
            ["down-after-milliseconds", "main", "1000"],
            ["failover-timeout", "main", "4000"],
        ]
        self.disk_full = False
        self.names: dict[str, str] = {}  # DNS
        self.events: list[str] = []
        self.scripts: list[Sequence[str]] = []
        self.start()

    def start(self) -> None:
        self.alive = True
        state = self.state = State(self, self.world.rng)
        state.settings.port = self.port
        state.timings.tilt_period, state.timings.info_period = 5000, 3000
        restore(state, self.disk)
        state.save()

        def tick() -> None:
            if self.alive and self.state is state:
                frozen = self.frozen_until - self.world.now
                self.world.later(frozen if frozen > 0 else machine.tick(state), tick)

        self.world.later(1, tick)

    @property
    def group(self) -> Group:
        return self.state.groups["main"]

    def execute(self, socket: Socket, words: Sequence[str]) -> Value:
        match words:
            case ["PING"]:
                return "PONG"
            case ["PUBLISH", _, text]:
                gossip.receive(self.state, text)
            case ["SENTINEL", "myid"]:
                return self.state.id
            case ["SENTINEL", _, host, port, epoch, leader]:
                reply = election.answer(self.state, host, int(port), Vote(leader, int(epoch)))
                self._check_vote(*reply[1:])
                return list(reply)
        return "OK"

    def sending(self, words: Sequence[str]) -> None:
        match words:
            case ["SENTINEL", _, _, _, epoch, leader]:
                self._check_vote(leader, int(epoch))
            case ["PUBLISH", _, text]:
                hello = Hello.parse(text)
                assert hello is not None
                self.world.once(("primaries", hello.config_epoch), hello.primary_port)

    def _check_vote(self, leader: str, epoch: int) -> None:
        if leader != "*":
            saved = next(int(line[2]) for line in self.disk if line[0] == "leader-epoch")
            assert saved >= epoch, "a vote was sent before it was saved"
            self.world.once(("votes", epoch, self.state.id), leader)

    def now(self) -> int:
        return self.world.now

    def connect(self, ip: str, port: int, receiver: Receiver) -> Socket:
        return Socket(self, self.world.hosts[port], receiver)

    def resolve(self, host: str) -> str:
        return self.names.get(host, "")

    def save(self) -> bool:
        if not self.disk_full:
            self.disk = [statement.words for statement in dump(self.state)]
        return not self.disk_full

    def log(self, level: int, text: str) -> None:
        print(self.world.now, self.port, text)  # pytest shows it after a failure

    def publish(self, channel: str, text: str) -> None:
        self.events.append(channel)
        if channel == "+elected-leader":
            assert self.group.failover is not None
            self.world.once(("winners", self.group.failover.epoch), self.port)
        if channel == "+vote-for-leader" and self.world.rng.random() < self.world.voter_restarts:
            self.world.later(1, self.kill)
            self.world.later(1, self.start)

    def run_script(self, argv: Sequence[str]) -> None:
        self.scripts.append(argv)

    def crash(self) -> None:
        raise AssertionError("the simulation uses kill()")


class World(Network):
    """Simulated servers and sentinels that already know each other. `servers[0]` is the primary."""

    def __init__(self, seed: int = 0, sentinels: int = 3, quorum: int = 2, servers: int = 3):
        super().__init__(seed)
        self.facts: dict[tuple[object, ...], object] = {}
        self.voter_restarts = 0.0  # the probability of a restart right after voting
        self.servers = [Redis(self, 1 + n, 1 if n else None) for n in range(servers)]
        self.sentinels = [Sentinel(self, 1001 + n, quorum) for n in range(sentinels)]
        self.until(lambda: all(len(s.group.peers) == sentinels - 1 for s in self.sentinels))
        self.run(500)

    def once(self, key: tuple[object, ...], value: object) -> None:
        assert self.facts.setdefault(key, value) == value, f"two {key[0]} in epoch {key[1]}"

    def seen(self, event: str) -> list[Sentinel]:
        return [sentinel for sentinel in self.sentinels if event in sentinel.events]

    def primary(self) -> Redis | None:
        """Return the primary if all live sentinels and servers agree on it, else None."""
        servers = [server for server in self.servers if server.alive]
        groups = [sentinel.group for sentinel in self.sentinels if sentinel.alive]
        if len({group.config_epoch for group in groups}) > 1 or any(g.failover for g in groups):
            return None
        ports = {group.primary.address.port for group in groups}
        ports |= {server.upstream or server.port for server in servers}
        return next((server for server in servers if {server.port} == ports), None)
