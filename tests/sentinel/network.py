"""A simulated clock and TCP network. No socket is opened."""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from collections.abc import Callable, Sequence
from random import Random

from sentinel.core.environment import Receiver, Value

IP = "127.0.0.1"
RETRANSMIT_MS = 300


class Network:
    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.now = 0
        self.hosts: dict[int, Host] = {}  # by port
        # Packets are dropped between these (source, target) pairs, in that direction only.
        self.cuts: set[tuple[Host, Host]] = set()
        self.delay_ms = 2
        self.loss = 0.0
        self._timers: list[tuple[int, int, Callable[[], object]]] = []
        self._order = itertools.count()

    def later(self, ms: int, action: Callable[[], object]) -> None:
        heapq.heappush(self._timers, (self.now + ms, next(self._order), action))

    def run(self, ms: int) -> None:
        end = self.now + ms
        while self._timers and self._timers[0][0] <= end:
            self.now, _, action = heapq.heappop(self._timers)
            action()
        self.now = end

    def until(self, condition: Callable[[], object], ms: int = 60_000) -> None:
        end = self.now + ms
        while not condition():
            assert self.now < end, "the condition never held"
            self.run(50)

    def isolate(self, *side: Host) -> None:
        for inside, outside in itertools.product(side, self.hosts.values()):
            if outside not in side:
                self.cuts |= {(inside, outside), (outside, inside)}


class Host:
    def __init__(self, network: Network, port: int) -> None:
        self.network, self.port = network, port
        self.alive = False
        self.frozen_until = 0
        self.sockets: list[Socket] = []
        network.hosts[port] = self

    def start(self) -> None:
        raise NotImplementedError

    def execute(self, socket: Socket, words: Sequence[str]) -> Value:
        raise NotImplementedError

    def sending(self, words: Sequence[str]) -> None:
        """Called with each command that this host sends. Subclasses override it to add checks."""

    def kill(self) -> None:
        self.alive = False
        for socket in list(self.sockets):
            socket.close() if socket.client is self else socket.reset()


class Stream:
    """One direction of a connection. A lost segment is retransmitted and blocks later ones."""

    def __init__(self, source: Host, target: Host) -> None:
        self.source, self.target, self.network = source, target, source.network
        self.segments: deque[Callable[[], object]] = deque()

    def put(self, segment: Callable[[], object]) -> None:
        if not self.segments:
            self.network.later(self.network.rng.randint(1, self.network.delay_ms), self._deliver)
        self.segments.append(segment)

    def _deliver(self) -> None:
        network = self.network
        if (
            (self.source, self.target) in network.cuts
            or self.target.frozen_until > network.now
            or network.rng.random() < network.loss
        ):
            network.later(RETRANSMIT_MS, self._deliver)
            return
        segments, self.segments = self.segments, deque()
        for segment in segments:
            segment()


class Socket:
    """A simulated TCP connection. Requests in flight still arrive after the client closes it."""

    def __init__(self, client: Host, server: Host, receiver: Receiver) -> None:
        self.client, self.server = client, server
        self.receiver: Receiver | None = receiver
        self.up, self.down = Stream(client, server), Stream(server, client)
        self.subscribed = False
        client.sockets.append(self)
        self.up.put(self._accept)

    def send(self, words: Sequence[str]) -> None:
        self.client.sending(words)
        self.up.put(lambda: self._execute(words))

    def close(self) -> None:
        self.receiver = None
        self.client.sockets.remove(self)
        self.up.put(self.forget)

    def reply(self, value: Value) -> None:
        self.down.put(lambda: self.receiver and self.receiver.received(value))

    def reset(self) -> None:
        self.forget()
        self.down.put(self._lost)

    def forget(self) -> None:
        """Drop the server's end silently, leaving a half-open connection."""
        if self in self.server.sockets:
            self.server.sockets.remove(self)

    def _accept(self) -> None:
        if self.server.alive:
            self.server.sockets.append(self)
            self.down.put(lambda: self.receiver and self.receiver.opened(IP))
        else:
            self.reset()

    def _execute(self, words: Sequence[str]) -> None:
        if self in self.server.sockets:
            self.reply(self.server.execute(self, words))

    def _lost(self) -> None:
        if receiver := self.receiver:
            self.close()
            receiver.lost()
