"""Simulates a cluster by running the real cluster bus state machines on a simulated network.

The data server behind each node's bus is only modelled.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from bench.cluster.network import Network, Socket
from cluster.bus import commands
from cluster.bus.commands.call import Call
from cluster.bus.core import bitmap, links, machine, ownership
from cluster.bus.core.codec import Parser
from cluster.bus.core.model import Link, Table
from cluster.bus.core.packets import FAILING, HANDSHAKE, PRIMARY, Address
from cluster.bus.core.settings import Settings
from cluster.bus.core.state import ServerStatus, State
from protocol.slots import SLOTS

ADDRESS: Final = Address("", 6379, 0, 16379)
DEADLINE_MS: Final = 300_000


class Member:
    """A simulated cluster node, which runs the real cluster bus code over a fake network.

    It stores no data. It only pretends to carry out role changes and write pauses, by reporting
    them as done at the next tick.
    """

    def __init__(self, world: World, ip: str) -> None:
        self.world = world
        self.ip = ip
        self.is_up = False
        self.is_healthy = self.is_electable = True
        self.offset = 1
        self.data_age_ms: int | None = 0
        self.synced_replicas: list[tuple[str, int]] | None = None  # None: all are in sync
        self.boot(Table.create(world.rng))

    @property
    def id(self) -> str:
        return self.state.myself.id

    def boot(self, table: Table) -> None:
        world = self.world
        self.is_up = True
        self.state: State = State(table, world.settings, self, world.rng)
        self.handle(machine.configure, world.settings)
        world.after(world.rng.randrange(machine.TICK_MS), partial(self._tick, self.state))

    def crash(self) -> None:
        self.is_up = False
        for node in self.state.nodes.values():
            links.close(self.state, node.link)
            links.close(self.state, node.inbound_link)

    def handle(self, event: Callable[..., None], *args: object) -> None:
        if self.is_up:
            self.state.now = self.world.now
            event(self.state, *args)
            machine.commit(self.state)

    def command(self, *words: object) -> bytes:
        """Run a CLUSTER subcommand. Raises CommandError."""
        call = Call([str(word).encode() for word in ("CLUSTER", *words)])
        replies = []
        self.handle(lambda state: replies.append(commands.execute(state, call)))
        return replies[0]

    def _tick(self, state: State) -> None:
        if state is self.state and self.is_up:
            paused = state.handover.pause_until if state.handover else 0
            role = state.myself.is_replica
            status = ServerStatus(self.is_healthy, role, self.offset, self.data_age_ms, paused)
            status = status._replace(electable=self.is_electable)
            synced = self.synced_replicas
            if synced is None:
                synced = [(one.address.ip, one.address.port) for one in state.myself.replicas]
            is_linked = self.data_age_ms is not None
            status = status._replace(is_linked=is_linked, synced_replicas=synced if paused else ())
            if status != state.server:
                self.handle(machine.report, status)
            self.handle(machine.tick)
            self.world.after(machine.TICK_MS, partial(self._tick, state))

    def connect(self, ip: str, port: int, link: Link) -> Socket:
        socket = Socket(self.world, self, link, ip)
        socket.transmit(partial(self._dial, socket))
        return socket

    def _dial(self, socket: Socket) -> None:
        target = self.world.by_ip.get(socket.peer_ip)
        if target is None or not target.is_up:
            self.disconnected(socket.link)
        elif not socket.link.closed:
            target.accept(socket)
            self.handle(machine.connected, socket.link)

    def accept(self, client: Socket) -> Link:
        link = Link(self.world.now, inbound=True, established=True)
        client.peer = Socket(self.world, self, link, client.local_ip)
        client.peer.peer = client
        return link

    def receive(self, link: Link, data: bytes) -> None:
        for packet in Parser().feed(data):
            self.handle(machine.receive, link, packet)

    def disconnected(self, link: Link) -> None:
        links.close(self.state, link)

    def sending(self, data: bytes) -> None:
        """A hook that is called with the bytes that this node sends. By default it does nothing.

        Tests can override this method, and also `save`, `deliver` and `log`.
        """

    def save(self) -> None: ...

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None: ...

    def log(self, level: int, text: str) -> None: ...


class World(Network):
    def __init__(self, seed: int, node_timeout_ms: int, kind: type[Member] = Member) -> None:
        super().__init__(Random(seed))
        self.settings = Settings(ADDRESS, node_timeout_ms=node_timeout_ms)
        self.members: list[Member] = []
        self.by_ip: dict[str, Member] = {}
        self._kind = kind

    def add(self) -> Member:
        member = self._kind(self, "10.0.{}.{}".format(*divmod(len(self.members), 256)))
        self.members.append(member)
        self.by_ip[member.ip] = member
        return member

    def _add_primaries(self, count: int) -> list[Member]:
        added = [self.add() for _ in range(count)]
        for at, member in enumerate(added):
            member.command("SET-CONFIG-EPOCH", at + 1)
            member.command("ADDSLOTSRANGE", SLOTS * at // count, SLOTS * (at + 1) // count - 1)
        return added

    def create(self, primaries: int, replicas: int) -> None:
        """Form a cluster with the commands of `redis-cli --cluster create`."""
        owners = self._add_primaries(primaries)
        spares = [self.add() for _ in range(replicas)]
        for member in self.members[1:]:
            member.command("MEET", owners[0].ip, ADDRESS.port)
        self.until(self.has_converged)
        for at, member in enumerate(spares):
            member.command("REPLICATE", owners[at % primaries].id)
        self.until(self.has_converged)

    def prewire(self, pairs: int) -> None:
        """Create `pairs` primary-replica pairs in which all nodes already know each other.

        This skips the O(n^3) gossip of `create`.
        """
        groups = [(owner, self.add()) for owner in self._add_primaries(pairs)]
        addresses = {member: ADDRESS._replace(ip=member.ip) for member in self.members}
        for member in self.members:
            state = member.state
            for other, address in addresses.items():
                if other is not member:
                    node = replace(other.state.myself, flags=PRIMARY, address=address, reports={})
                    node.pong_received = self.now - self.rng.randrange(state.settings.lease_ms)
                    node.link = Link(self.now, inbound=False, node=node, established=True)
                    state.nodes[node.id] = node
        for member in self.members:
            nodes = member.state.nodes
            member.state.table.current_epoch = pairs
            for owner, replica in groups:
                ownership.make_replica(member.state, nodes[replica.id], nodes[owner.id])
                nodes[replica.id].config_epoch = nodes[owner.id].config_epoch
            for other in self.members:
                if link := nodes[other.id].link:
                    inbound = other.accept(Socket(self, member, link, other.ip))
                    inbound.node = other.state.nodes[member.id]
                    inbound.node.inbound_link = inbound
        self.until(self.has_converged)

    def until(self, condition: Callable[[], object]) -> int:
        """Run until the condition holds, and return the simulated milliseconds that it took."""
        began = self.now
        while not condition():
            if self.now - began > DEADLINE_MS:
                views = (one.command("NODES").decode() for one in self.members[:12] if one.is_up)
                raise TimeoutError("\n".join(views))
            self.run(machine.TICK_MS)
        return self.now - began

    def has_converged(self) -> bool:
        """Whether the running nodes serve all slots and know each other's true role and slots."""
        states = [member.state for member in self.members if member.is_up]
        selves = [state.myself for state in states]
        if not all(state.ok for state in states) or sum(one.slots for one in selves) != bitmap.ALL:
            return False
        return all(
            (seen := state.nodes.get(actual.id))
            and not seen.flags & (FAILING | HANDSHAKE)
            and seen.leader.is_primary
            and (seen.slots, seen.leader.id) == (actual.slots, actual.leader.id)
            for actual in reversed(selves)
            for state in states
        )
