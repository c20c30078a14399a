"""Run many concurrent clients in one thread, each on its own connection.

A client is a generator that yields a pipeline of commands and receives their replies:

    def client(number: int) -> Client:
        replies = yield [("MULTI",), ("INCR", "a"), ("EXEC",)]

While one client waits for its replies, the others run, so their requests overlap at the server. All
clients share one clock, so the times that they record can be compared.

A client sleeps by yielding `Wait`. If its connection closes, ConnectionLost is raised at the
`yield`, and its next commands use a new connection.
"""

from __future__ import annotations

import contextlib
import heapq
import selectors
import socket
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from dataclasses import dataclass, field

from tests.support.resp_client import ReplySplitter, encode

Call = tuple[bytes | str | int, ...]
REPLY_SECONDS = 60.0  # a reply that takes longer is assumed never to arrive
RECEIVE_BYTES = 1 << 16


class ConnectionLost(Exception):
    """The connection closed before all replies arrived. `replies` has the ones that did."""

    def __init__(self, replies: Sequence[bytes]) -> None:
        super().__init__(f"the connection ended after {len(replies)} replies")
        self.replies = list(replies)


@dataclass(frozen=True, slots=True)
class Wait:
    """A client yields this to sleep for `seconds`."""

    seconds: float


Client = Generator[Sequence[Call] | Wait, list[bytes]]


@dataclass(slots=True, eq=False)
class _Connection:
    client: Client
    socket: socket.socket | None = None
    splitter: ReplySplitter = field(default_factory=ReplySplitter)
    unsent: bytes = b""
    expected: int = 0
    since: float = 0.0


class Driver:
    """Runs clients against a server until all have finished.

    `drive` propagates a client's exceptions, and raises TimeoutError if a reply does not arrive.
    """

    def __init__(self, port: int) -> None:
        self.port = port
        self._selector = selectors.DefaultSelector()
        self._waiting: list[tuple[float, int, _Connection]] = []
        self._running = 0
        self._ticket = 0

    def drive(self, clients: Iterable[Client], each: Callable[[], None] = lambda: None) -> None:
        """Run the clients to completion, calling `each` at least several times per second."""
        connections = [_Connection(client) for client in clients]
        self._running = len(connections)
        try:
            for connection in connections:
                self._advance(connection, None)
            while self._running:
                self._turn()
                each()
        finally:
            for connection in connections:
                connection.client.close()
                self._disconnect(connection)
            self._selector.close()

    def _turn(self) -> None:
        now = time.monotonic()
        while self._waiting and self._waiting[0][0] <= now:
            self._advance(heapq.heappop(self._waiting)[2], [])
        until = min(0.2, self._waiting[0][0] - now) if self._waiting else 0.2
        for key, events in self._selector.select(max(until, 0)):
            if events & selectors.EVENT_WRITE:
                self._send(key.data)
            if events & selectors.EVENT_READ and key.data.socket is not None:
                self._receive(key.data)
        for key in list(self._selector.get_map().values()):
            if key.data.expected and key.data.since < now - REPLY_SECONDS:
                raise TimeoutError(f"{key.data.expected} replies have not come")

    def _advance(self, connection: _Connection, replies: list[bytes] | None) -> None:
        """Resume a client's generator with `replies`, and send the commands that it yields.

        If `replies` is None, the generator is started instead.
        """
        try:
            sends = next(connection.client) if replies is None else connection.client.send(replies)
            self._begin(connection, sends)
        except StopIteration:
            self._end(connection)

    def _begin(self, connection: _Connection, sends: Sequence[Call] | Wait) -> None:
        if isinstance(sends, Wait):
            self._ticket += 1
            entry = (time.monotonic() + sends.seconds, self._ticket, connection)
            heapq.heappush(self._waiting, entry)
            return
        connection.unsent = b"".join(encode(*call) for call in sends)
        connection.expected = len(sends)
        connection.since = time.monotonic()
        if connection.socket is None:
            connection.socket = socket.create_connection(("127.0.0.1", self.port), REPLY_SECONDS)
            connection.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.socket.setblocking(False)
            self._selector.register(connection.socket, selectors.EVENT_READ, connection)
        self._send(connection)

    def _send(self, connection: _Connection) -> None:
        assert connection.socket is not None
        try:
            sent = connection.socket.send(connection.unsent) if connection.unsent else 0
        except BlockingIOError:
            sent = 0
        except OSError:
            return  # the next read detects the disconnect
        connection.unsent = connection.unsent[sent:]
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if connection.unsent else 0)
        if self._selector.get_key(connection.socket).events != events:
            self._selector.modify(connection.socket, events, connection)

    def _receive(self, connection: _Connection) -> None:
        assert connection.socket is not None
        data = b""
        with contextlib.suppress(ConnectionError):
            data = connection.socket.recv(RECEIVE_BYTES)
        if not data:
            self._lose(connection)
            return
        connection.splitter.feed(data)
        if connection.expected and connection.splitter.ready >= connection.expected:
            replies = self._taken(connection, connection.expected)
            assert not connection.splitter.ready, "more replies than commands"
            connection.expected = 0
            self._advance(connection, replies)

    @staticmethod
    def _taken(connection: _Connection, count: int) -> list[bytes]:
        replies = [connection.splitter.take() for _ in range(count)]
        return [reply for reply in replies if reply is not None]

    def _lose(self, connection: _Connection) -> None:
        replies = self._taken(connection, connection.splitter.ready)
        awaited = connection.expected
        self._disconnect(connection)
        if not awaited:
            return  # the client is sleeping, and will reconnect when it next sends
        try:
            self._begin(connection, connection.client.throw(ConnectionLost(replies)))
        except StopIteration:
            self._end(connection)

    def _end(self, connection: _Connection) -> None:
        self._running -= 1
        self._disconnect(connection)

    def _disconnect(self, connection: _Connection) -> None:
        if connection.socket is not None:
            with contextlib.suppress(KeyError, ValueError):
                self._selector.unregister(connection.socket)
            connection.socket.close()
        connection.socket = None
        connection.splitter = ReplySplitter()
        connection.unsent = b""
        connection.expected = 0
