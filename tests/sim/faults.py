"""Faulty networks, each of which breaks one guarantee, to check that the simulation notices."""

from __future__ import annotations

import struct

from actors.ipc.mailbox import MemoryLink
from tests.sim.network import Network
from tests.sim.world import World
from tests.support.envelopes import (
    MESSAGE_READ,
    MESSAGE_REPLIES,
    MESSAGE_RUNS,
    REPLY_HEADER,
    read_replies,
    read_requests,
    requests,
)


def is_main(link: MemoryLink) -> bool:
    """Return whether `link` carries ordinary messages, rather than large values."""
    # Faults are injected only on these links. On a link for large values, a fault could give one
    # command the value of another, which makes the shard exit.
    return ".bulk" not in link.name


class SwappingNetwork(Network):
    """Occasionally lets a message overtake the previous one on its link."""

    def arrival_us(self, link: MemoryLink, data: bytes) -> int:
        last = self.last_us.get(link.name, 0)
        if is_main(link) and last > self.clock.now_us and self.random.random() < 0.5:
            self.faults += 1
            return self.clock.now_us
        return super().arrival_us(link, data)


class LosingNetwork(Network):
    """Occasionally drops a message."""

    def carry(self, link: MemoryLink, data: bytes) -> None:
        if is_main(link) and self.random.random() < 0.02:
            self.faults += 1
            return
        super().carry(link, data)


class RepeatingNetwork(Network):
    """A network that occasionally delivers a shard's reply message twice.

    It duplicates no requests, because a shard would recognize and ignore the duplicates.
    """

    def carry(self, link: MemoryLink, data: bytes) -> None:
        super().carry(link, data)
        if is_main(link) and data[0] == MESSAGE_REPLIES and self.random.random() < 0.1:
            self.faults += 1
            super().carry(link, data)


class DeafeningNetwork(Network):
    """Drops every message in which a worker acknowledges a shard's replies."""

    def carry(self, link: MemoryLink, data: bytes) -> None:
        if is_main(link) and data[0] == MESSAGE_READ:
            self.faults += 1
            return
        super().carry(link, data)


class BabblingNetwork(Network):
    """A network that corrupts one reply from a shard by addressing it to a nonexistent client.

    It picks the reply at random, once the test has set `babbles` to True.
    """

    babbles = False

    def carry(self, link: MemoryLink, data: bytes) -> None:
        if (
            is_main(link)
            and data[0] == MESSAGE_REPLIES
            and len(data) > REPLY_HEADER.size
            and self.babbles
            and not self.faults
            and self.random.random() < 0.02
        ):
            self.faults += 1
            at = REPLY_HEADER.size
            data = data[:at] + struct.pack("=I", 9999) + data[at + 4 :]
        super().carry(link, data)


class MisplacingNetwork(Network):
    """Swaps two replies to the same client, as if the server had sent them in the wrong order."""

    def carry(self, link: MemoryLink, data: bytes) -> None:
        super().carry(link, self.misplaced(data) if is_main(link) else data)

    def misplaced(self, data: bytes) -> bytes:
        if data[0] != MESSAGE_REPLIES:
            return data
        parts = read_replies(data)[1]
        for i, first in enumerate(parts):
            for second in parts[i + 1 :]:
                if (
                    first.client == second.client
                    and first.commands == second.commands
                    and first.status == second.status == 0
                    and first.data != second.data
                ):
                    first.data, second.data = second.data, first.data
                    self.faults += 1
        return data[: REPLY_HEADER.size] + b"".join(part.packed() for part in parts)


class HauntedNetwork(Network):
    """A faulty network that saves the requests for a crashed shard, and delivers them later.

    They arrive after the shard's restart, and it should ignore them as stale. If `forging` is set,
    they are altered to look fresh.
    """

    forging = False

    def __init__(self, *args: object) -> None:
        super().__init__(*args)  # type: ignore[arg-type]
        self.links: dict[str, MemoryLink] = {}
        self.lost: dict[str, list[bytes]] = {}

    def arrive(self, link: MemoryLink, data: bytes) -> None:
        place = link.name.split(".")[0] + link.name.partition("-")[2]
        peer = link.peer
        if link.name.endswith("/a") and is_main(link):
            if not peer.open:
                self.lost.setdefault(place, []).append(data)
            elif place in self.lost:
                epoch = struct.unpack_from("=I", data, 4)[0]
                for old in self.lost.pop(place):
                    self.faults += 1
                    if self.forging:
                        old = old[:4] + struct.pack("=I", epoch) + old[8:]
                        if old[0] == MESSAGE_RUNS:
                            old = requests(*read_requests(old))  # without its old position
                    peer.deliver(old)
        super().arrive(link, data)


class ForgingNetwork(HauntedNetwork):
    forging = True


def world_with(network: type[Network]) -> type[World]:
    """Return a subclass of World that uses the given network class."""
    return type("FaultyWorld", (World,), {"network_type": network})
