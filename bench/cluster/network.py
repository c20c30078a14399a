"""A simulated clock and TCP network for the cluster bus."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final, Protocol

from cluster.bus.core.model import Link

RETRANSMIT_MS: Final = 200


class Host(Protocol):
    ip: str

    def receive(self, link: Link, data: bytes) -> None: ...

    def disconnected(self, link: Link) -> None: ...

    def sending(self, data: bytes) -> None: ...


class Network:
    """A simulated network. As in TCP, loss and partitions delay data but never reorder it."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.now = 1_000_000
        self.delay_ms_max = 2
        self.loss = 0.0
        self.isolated: set[str] = set()  # the IPs on one side of a partition
        self.sent_bytes = 0
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def after(self, delay_ms: int, action: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + delay_ms, next(self._order), action))

    def run(self, duration_ms: int) -> None:
        end = self.now + duration_ms
        while self._events and self._events[0][0] <= end:
            self.now, _, action = heapq.heappop(self._events)
            action()
        self.now = end

    def drops(self, source: str, target: str) -> bool:
        is_cut = (source in self.isolated) != (target in self.isolated)
        return is_cut or self.rng.random() < self.loss


class Socket:
    """One end of a simulated TCP connection."""

    __slots__ = ("_in_flight", "_network", "buffered_bytes", "host", "link", "peer", "peer_ip")

    def __init__(self, network: Network, host: Host, link: Link, peer_ip: str) -> None:
        self.host = host
        self.link = link
        self.peer_ip = peer_ip
        self.peer: Socket | None = None
        self.buffered_bytes = 0
        self._network = network
        self._in_flight: tuple[Callable[[], None], ...] = ()
        link.connection = self

    @property
    def local_ip(self) -> str:
        return self.host.ip

    def send(self, data: bytes) -> None:
        self.host.sending(data)
        self.buffered_bytes += len(data)
        self.transmit(partial(self._arrive, data))

    def close(self) -> None:
        self.transmit(self._hang_up)

    def transmit(self, on_arrival: Callable[[], None]) -> None:
        network = self._network
        if not self._in_flight:
            network.after(network.rng.randint(1, network.delay_ms_max), self._attempt)
        self._in_flight += (on_arrival,)

    def _attempt(self) -> None:
        if self._network.drops(self.host.ip, self.peer_ip):
            if not self.link.closed:
                self._network.after(RETRANSMIT_MS, self._attempt)
            return
        arrived, self._in_flight = self._in_flight, ()
        for action in arrived:
            action()

    def _arrive(self, data: bytes) -> None:
        self.buffered_bytes -= len(data)
        self._network.sent_bytes += len(data)
        if self.peer and not self.peer.link.closed:
            self.peer.host.receive(self.peer.link, data)
        else:
            self.host.disconnected(self.link)

    def _hang_up(self) -> None:
        if self.peer:
            self.peer.host.disconnected(self.peer.link)
