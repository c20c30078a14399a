"""Simulated cluster nodes that assert the bus protocol's invariants as they run.

Each saves its nodes file in memory, and restarts from it.
"""

from __future__ import annotations

import errno
import re

from bench.cluster.world import Member, World
from cluster.bus.core import codec, node_lines
from cluster.bus.core.packets import Kind

TIMEOUT_MS = 2000
WON = re.compile(r"Failover election won for epoch (\d+)")


class CheckedMember(Member):
    def __init__(self, world: CheckedWorld, ip: str) -> None:
        self.file = ""
        self.saved_epochs = (0, 0)
        self.disk_is_full = False
        self.votes: set[int] = set()
        self.messages: list[tuple[bytes, bytes, bool]] = []
        super().__init__(world, ip)

    @property
    def accepts_writes(self) -> bool:
        return self.is_up and self.state.ok and bool(self.state.myself.slots)

    def restart(self) -> None:
        self.crash()
        self.boot(node_lines.parse(self.file, self.world.rng, self.world.now, tls=False))

    def save(self) -> None:
        if self.disk_is_full:
            raise OSError(errno.ENOSPC, "No space left on device")
        table = self.state.table
        self.file = node_lines.render(self.state)
        self.saved_epochs = table.current_epoch, table.last_vote_epoch
        owned = sum(node.slots.bit_count() for node in table.nodes.values())
        assert owned == table.assigned.bit_count(), "a slot has two owners"

    def sending(self, data: bytes) -> None:
        assert self.state.server.healthy
        at = 0
        while at < len(data):
            _, length, _, _, kind, _, epoch, *_ = codec.HEADER.unpack_from(data, at)
            at += length
            assert epoch <= self.saved_epochs[0], "sent an unsaved epoch"
            if kind == Kind.AUTH_ACK:
                assert epoch <= self.saved_epochs[1], "sent an unsaved vote"
                assert epoch not in self.votes, "voted twice"
                self.votes.add(epoch)

    def deliver(self, channel: bytes, message: bytes, sharded: bool) -> None:
        self.messages.append((channel, message, sharded))

    def log(self, level: int, text: str) -> None:
        print(self.world.now, self.ip, self.id[:6], text)
        if won := WON.match(text):
            assert self.world.winners.setdefault(int(won[1]), self) is self, "two winners"


class CheckedWorld(World):
    members: list[CheckedMember]

    def __init__(self, primaries: int = 3, replicas: int = 3, seed: int = 0) -> None:
        super().__init__(seed, TIMEOUT_MS, CheckedMember)
        self.winners: dict[int, CheckedMember] = {}
        self.create(primaries, replicas)
