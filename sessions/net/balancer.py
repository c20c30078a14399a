"""Gives each new connection to the worker that has the fewest.

All workers watch the same listening sockets. When connections arrive:

1. The kernel wakes one worker.
2. That worker accepts only its own share, and leaves the rest in the listen queue.
3. It wakes the workers that have fewer connections, by sending each a datagram (its "doorbell").
4. If one of them does not respond in time, it is skipped until it runs again.

So a stalled worker cannot strand a new connection. Until some worker accepts it, the connection
stays in the listen queue, which the router keeps open.

The alternatives are worse:

- Passing an accepted socket to another worker would strand it if that worker stopped.
- SO_REUSEPORT ignores load, gives a stopped worker its full share, and excludes Unix sockets.
- Accepting in the router would make new clients wait for admin commands.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import socket
import struct
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from actors.ipc.accept_board import CLOSED, OPEN, STARTING, AcceptBoard
from sessions.net.reactor import ACCEPT_BATCH, Reactor

PATIENCE_NS: Final = {OPEN: 100_000_000, STARTING: 1_000_000_000}
"""How long a woken worker has to respond before it is skipped, by the worker's state."""
RECHECK_SECONDS: Final = 0.02
"""How often a worker checks on the connections that it left to others."""
REQUEUE_INTERVAL_NS: Final = 10_000_000
STREAK_PER_EXTRA_ACCEPT: Final = 16
CHURN_TURNOVERS_MIN: Final = 16
CHURN_GAP_NS_MAX: Final = 100_000_000
CHURN_SLACK_MAX: Final = 3
EPOLLEXCLUSIVE: Final = 1 << 28  # missing from Python builds for old C libraries
LISTENER_EVENTS: Final = select.EPOLLIN | select.EPOLLET | EPOLLEXCLUSIVE
TCP_INFO_QUEUE: Final = struct.Struct("24xI")
"""For a listener, tcpi_unacked is the length of the accept queue."""

Take = Callable[[socket.socket, Any], None] | None


@dataclass(slots=True)
class Watched:
    listener: socket.socket
    take: Take  # see Reactor.listen
    poll: select.poll
    streak: int = 0  # connections accepted since the queue was last seen empty
    requeued_ns: int = 0

    def queue_length(self, workers: int) -> int:
        """Return the number of connections waiting to be accepted.

        For a Unix socket this is an estimate, which depends on the number of `workers`.
        """
        if not self.poll.poll(0):
            return 0
        with contextlib.suppress(OSError, struct.error):
            info = self.listener.getsockopt(
                socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_QUEUE.size
            )
            if length := int(TCP_INFO_QUEUE.unpack(info)[0]):
                return length
        # A Unix socket does not report its queue length. Guess 1, and more the longer the queue
        # stays non-empty. A fixed guess of 1 would make the workers accept a burst one connection
        # at a time, at the pace of the slowest.
        return 1 + self.streak // STREAK_PER_EXTRA_ACCEPT * workers


@dataclass(slots=True)
class Churn:
    """Lets a worker hold a few more connections than the others, if they are short-lived.

    Balancing such connections exactly gains nothing, and would wake another worker for each one.
    """

    load: int = 0  # the worker's connection count after the last accept
    turnovers: int = 0  # recent accepts that followed a close
    turned_ns: int = 0
    credit: int = 0  # limits the excess: each close adds one, and each accept takes one

    def slack(self, load: int, now_ns: int) -> int:
        if now_ns - self.turned_ns > CHURN_GAP_NS_MAX:
            self.turnovers = 0
        if load < self.load:
            self.credit = min(self.credit + self.load - load, CHURN_SLACK_MAX)
            self.turnovers += 1
            self.turned_ns = now_ns
        self.load = load
        return CHURN_SLACK_MAX if self.credit and self.turnovers >= CHURN_TURNOVERS_MIN else 0

    def accepted(self) -> None:
        self.load += 1
        self.credit = max(self.credit - 1, 0)


class Balancer:
    """Accepts this worker's fair share of new connections.

    `index` is this worker's index, and `loads()` returns the connection counts of all workers. The
    workers' wake-up sockets are in `directory`.
    """

    def __init__(
        self,
        index: int,
        board: AcceptBoard,
        loads: Callable[[], list[int]],
        directory: str,
        reactor: Reactor,
        loop: asyncio.AbstractEventLoop,
        clock_ns: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        self._index = index
        self._states, self._deadlines = board.states, board.deadlines
        self._loads = loads
        self._directory = directory
        self._reactor = reactor
        self._loop = loop
        self._clock_ns = clock_ns
        self._watched: list[Watched] = []
        self._churn = Churn()
        self._recheck: asyncio.Handle | None = None
        self._bell = self._open_bell()

    def listen(self, listeners: Mapping[socket.socket, Take]) -> None:
        """Accept from these listeners only. The caller closes the previous ones.

        Each listener maps to the `take` callback for its new connections, as in `Reactor.listen`.
        """
        for watched in self._watched:
            self._reactor.unwatch(watched.listener.fileno())
        self._watched = [Watched(one, take, select.poll()) for one, take in listeners.items()]
        for watched in self._watched:
            watched.poll.register(watched.listener, select.POLLIN)
            self._watch(watched)
        self._states[self._index] = OPEN if listeners else CLOSED
        if not listeners:  # the kernel may have woken only this worker for a connection
            self._ring(self._available(self._loads()))

    def close(self) -> None:
        self.listen({})
        self._close_bell()

    def poll(self) -> None:
        """Accept any connections that are waiting in the listen queues.

        Call this periodically. The kernel wakes only one worker for a new connection, and that
        worker may have stalled.
        """
        if self._deadlines[self._index] and not os.path.exists(self._bell_path(self._index)):
            self._close_bell()  # the socket directory was deleted
            self._bell = self._open_bell()
        self._answer()

    def _answer(self) -> None:
        self._deadlines[self._index] = 0
        self._states[self._index] = OPEN if self._watched else CLOSED
        for watched in self._watched:
            if watched.poll.poll(0):
                self._accept(watched)
            else:
                watched.streak = 0

    # Listeners

    def _watch(self, watched: Watched) -> None:
        accept = partial(self._accept, watched)
        self._reactor.watch(watched.listener.fileno(), LISTENER_EVENTS, accept)

    def _accept(self, watched: Watched) -> None:
        """Accept this worker's share of the connections that are waiting on a listener.

        The rest stay in the listen queue for workers that have fewer clients.
        """
        for _ in range(ACCEPT_BATCH):
            loads = self._loads()
            own = loads[self._index]
            level = own - self._churn.slack(own, self._clock_ns())
            if level > min(loads) and (behind := self._available(loads, below=level)):
                waiting = watched.queue_length(len(loads))
                if not waiting:
                    break
                if waiting <= sum(level - loads[index] for index in behind):
                    self._leave_to(behind[:waiting], watched)
                    return
            try:
                if not self._reactor.accept(watched.listener, watched.take):
                    break
                self._churn.accepted()
            except OSError:  # out of descriptors
                self._states[self._index] = CLOSED  # `poll` reopens it
                if not watched.poll.poll(0):  # accept() fails even if the queue is empty
                    break
                if others := self._available(loads):
                    self._leave_to(others[:1], watched)
                    return
                if not self._reactor.refuse(watched.listener):
                    break
            watched.streak += 1
        else:
            self._recheck_after(0)  # an edge-triggered listener will not report the rest
            return
        watched.streak = 0

    def _available(self, loads: list[int], below: float = float("inf")) -> list[int]:
        """Return responsive workers with fewer than `below` connections, least loaded first."""
        now, states, deadlines = self._clock_ns(), self._states, self._deadlines
        found = [
            index
            for index, load in enumerate(loads)
            if load < below and states[index] != CLOSED and not 0 < deadlines[index] <= now
        ]
        return sorted(found, key=loads.__getitem__)

    def _leave_to(self, workers: list[int], watched: Watched) -> None:
        self._ring(workers)
        self._recheck_after(RECHECK_SECONDS)
        # The kernel wakes idle workers in the order in which they registered the listener. We
        # register again, so that later connections can go straight to another worker. This is
        # rate-limited, because each registration reports the waiting connection again.
        now = self._clock_ns()
        if now - watched.requeued_ns >= REQUEUE_INTERVAL_NS:
            watched.requeued_ns = now
            self._reactor.unwatch(watched.listener.fileno())
            self._watch(watched)

    def _recheck_after(self, seconds: float) -> None:
        if self._recheck is not None:
            if seconds:
                return
            self._recheck.cancel()
        self._recheck = self._loop.call_later(seconds, self._on_recheck)

    def _on_recheck(self) -> None:
        self._recheck = None
        self._answer()

    # Doorbells

    def _bell_path(self, index: int) -> str:
        return f"{self._directory}/w{index}.bell"

    def _open_bell(self) -> socket.socket:
        bell = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        path = self._bell_path(self._index)
        with contextlib.suppress(OSError):
            os.unlink(path)  # left by this worker's previous process
        with contextlib.suppress(OSError):  # `poll` tries again
            bell.bind(path)
        self._reactor.watch(bell.fileno(), select.EPOLLIN, self._on_bell)
        return bell

    def _close_bell(self) -> None:
        self._reactor.unwatch(self._bell.fileno())
        self._bell.close()

    def _on_bell(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._bell.recv(1)
        self._answer()

    def _ring(self, workers: list[int]) -> None:
        for index in workers:
            if not self._deadlines[index]:
                patience_ns = PATIENCE_NS.get(self._states[index], 0)
                self._deadlines[index] = self._clock_ns() + patience_ns
                # A worker that is starting or restarting has no doorbell yet, but will poll.
                with contextlib.suppress(OSError):
                    self._bell.sendto(b"!", self._bell_path(index))
