"""Generates load that redis-benchmark cannot: transactions and blocking commands.

Each connection sends the same request over and over. It does not parse the reply, but only counts
lines until the expected number has arrived. That takes about 10 us per pipeline of any length, so
one Python thread can keep a server busy.
"""

from __future__ import annotations

import contextlib
import select
import socket
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from bench.macro.servers import Server, ServerFailed

REPLY_SECONDS_MAX = 30.0
RECEIVE_BYTES = 1 << 18


@dataclass(slots=True, eq=False)
class Connection:
    """A benchmark client that repeats one `request`, whose reply is `lines` lines long."""

    socket: socket.socket
    request: bytes
    lines: int
    left: int = 0  # reply lines still expected
    answered: int = 0
    sent_at: float = 0.0
    waits: list[float] = field(default_factory=list)  # each reply's latency in seconds

    def send(self, request: bytes = b"", lines: int = 0) -> None:
        """Send `request`, and add `lines` to the number of reply lines still expected.

        They default to the connection's own `self.request` and `self.lines`.
        """
        self.left += lines or self.lines
        self.sent_at = time.perf_counter()
        self.socket.sendall(request or self.request)


@contextlib.contextmanager
def connected(server: Server, count: int) -> Iterator[list[socket.socket]]:
    """Open `count` connections to the server, yield the sockets, and close them afterwards."""
    with contextlib.ExitStack() as stack:
        sockets = []
        for _ in range(count):
            one = stack.enter_context(socket.create_connection(("127.0.0.1", server.port), 30))
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sockets.append(one)
        yield sockets


class Load:
    """Drives a set of connections from one epoll loop."""

    def __init__(self, connections: Sequence[Connection]) -> None:
        self.by_descriptor = {one.socket.fileno(): one for one in connections}
        self.epoll = select.epoll()
        for descriptor in self.by_descriptor:
            self.epoll.register(descriptor, select.EPOLLIN)
        self.buffer = bytearray(RECEIVE_BYTES)

    def close(self) -> None:
        self.epoll.close()

    def turn(self, seconds: float) -> list[Connection]:
        """Read once from each readable connection, and return those whose reply is now complete.

        Wait up to `seconds` for data to arrive.
        """
        complete = []
        for descriptor, _ in self.epoll.poll(seconds):
            one = self.by_descriptor[descriptor]
            count = one.socket.recv_into(self.buffer)
            if not count:
                raise ServerFailed("it closed a connection")
            one.left -= self.buffer.count(b"\n", 0, count)
            if one.left < 0 or self.buffer[0] == ord("-"):
                raise ServerFailed(f"it answers {bytes(self.buffer[: min(count, 100)])!r}")
            if one.left == 0:
                one.answered += 1
                one.waits.append(time.perf_counter() - one.sent_at)
                complete.append(one)
        return complete

    def run(self, seconds: float) -> tuple[int, float]:
        """Repeat each connection's request for `seconds`. Return (requests answered, elapsed time).

        A whole pipeline counts as one request.
        """
        before = sum(one.answered for one in self.by_descriptor.values())
        began = time.perf_counter()
        for one in self.by_descriptor.values():
            if not one.left:  # otherwise, it still awaits a reply from the previous run
                one.send()
        while (now := time.perf_counter()) < began + seconds:
            complete = self.turn(REPLY_SECONDS_MAX)
            if not complete and time.perf_counter() - now >= REPLY_SECONDS_MAX:
                raise ServerFailed("it does not answer any more")
            for one in complete:
                one.send()
        # Do not wait for the last replies: a blocking command may need another client's next write.
        after = sum(one.answered for one in self.by_descriptor.values())
        return after - before, now - began
