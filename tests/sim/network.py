"""A simulated network that delays messages at random, but keeps their order within each link."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

from actors.ipc.mailbox import MemoryLink
from tests.sim.clock import Clock


class Network:
    """Carries the messages between workers and shards. faults.py has faulty subclasses."""

    def __init__(self, clock: Clock, random: Random) -> None:
        self.clock = clock
        self.random = random
        self.last_us: dict[str, int] = {}
        self.wake: dict[str, Callable[[], None]] = {}
        self.faults = 0  # how many faults a subclass has injected

    def pair(
        self, name: str, wake_first: Callable[[], None], wake_second: Callable[[], None]
    ) -> tuple[MemoryLink, MemoryLink]:
        """Create a link and return its two ends.

        `wake_first` and `wake_second` are called when a message arrives at the respective end.
        """
        first, second = MemoryLink.pair(name, self.carry)
        self.wake[first.name] = wake_first
        self.wake[second.name] = wake_second
        return first, second

    def delay_us(self) -> int:
        kind = self.random.random()
        if kind < 0.6:
            return self.random.randrange(5, 60)
        if kind < 0.95:
            return self.random.randrange(60, 1500)
        return self.random.randrange(1500, 20_000)

    def arrival_us(self, link: MemoryLink, data: bytes) -> int:
        arrival = self.clock.now_us + self.delay_us()
        last = self.last_us.get(link.name, 0)
        return arrival if arrival > last else last + 1

    def carry(self, link: MemoryLink, data: bytes) -> None:
        arrival = self.arrival_us(link, data)
        if arrival > self.last_us.get(link.name, 0):
            self.last_us[link.name] = arrival
        self.clock.at(arrival, partial(self.arrive, link, data))

    def arrive(self, link: MemoryLink, data: bytes) -> None:
        peer = link.peer
        if peer.open:
            peer.deliver(data)
            self.wake[peer.name]()
