"""Test blocking commands by running several clients' commands in a fixed order.

A scenario, or "story", is a list of (client index, command) steps. For example:

    [(0, ["BLPOP", "k", 0]), (1, ["RPUSH", "k", "v"])]

`tell` runs the steps one at a time. After each, it waits until every client has its reply or is
blocked, and records the replies. Here the first step has none, and the second has two.

A step can also use these:

- ["CLOSE"] closes the client's connection, and ["END"] shuts down only its sending side.
- ["NAP", ms] sleeps.
- The argument "{N}" stands for the CLIENT ID of client N.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Sequence

from tests.support.patience import attempts
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Server

SETTLED_SECONDS = 10.0
POLL_SECONDS = 0.0005
CLOSED = b"(closed)"
Story = Sequence[tuple[int, Sequence[object]]]
Replies = list[list[tuple[int, bytes]]]


class Room:
    """Several clients of one server, driven one step at a time to test blocking commands.

    `waiting` holds the indexes of the clients that have not received their reply yet.
    """

    def __init__(
        self, server: Server, clients: int, resp: int = 2, port: int | None = None
    ) -> None:
        self.server = server
        self.resp = resp
        self.port = port
        self.observer = self._connect()
        self.clients = [self._connect() for _ in range(clients)]
        self.ids = [int(client.call("CLIENT", "ID")[1:]) for client in self.clients]
        self.waiting: set[int] = set()

    def _connect(self) -> RespClient:
        client = self.server.client() if self.port is None else RespClient(self.port, timeout=10.0)
        client.call("HELLO", self.resp)
        return client

    def close(self) -> None:
        for client in (self.observer, *self.clients):
            client.close()

    def blocked(self) -> int:
        found = re.search(rb"blocked_clients:(\d+)", self.observer.call("INFO", "clients"))
        assert found is not None
        return int(found[1])

    def settle(self) -> list[tuple[int, bytes]]:
        """Wait until every client has its reply or is blocked.

        Returns the replies that arrived meanwhile, as sorted (client, reply) pairs.
        """
        came: list[tuple[int, bytes]] = []
        for _ in attempts(
            SETTLED_SECONDS,
            lambda: (came, self.waiting, self.blocked()),
            pause_seconds=POLL_SECONDS,
        ):
            for at in sorted(self.waiting):
                client = self.clients[at]
                replies = [] if client.is_quiet(0) else client.read_available(1)
                for reply in replies or [CLOSED] * client.closed:
                    came.append((at, reply))
                    self.waiting.discard(at)
            if self.blocked() == len(self.waiting):
                # No reply can arrive between the reads and INFO, since no client is active.
                return sorted(came)

    def step(self, at: int, words: Sequence[object]) -> list[tuple[int, bytes]]:
        client = self.clients[at]
        if words[0] == "NAP":
            time.sleep(float(str(words[1])) / 1000)
            return self.settle()
        if words[0] == "END":
            client.end_sending()
            if at in self.waiting:
                client.is_quiet(SETTLED_SECONDS)  # wait for the server to close the connection
            return self.settle()
        if words[0] == "CLOSE":
            client.close()
            self.waiting.discard(at)
            came = self.settle()
            self.clients[at] = self._connect()
            self.ids[at] = int(self.clients[at].call("CLIENT", "ID")[1:])
            return came
        if at in self.waiting:
            return []
        client.send(
            encode(*(self.ids[int(str(word)[1])] if is_id(word) else word for word in words))  # type: ignore[arg-type]
        )
        self.waiting.add(at)
        return self.settle()


def is_id(word: object) -> bool:
    return isinstance(word, str) and re.fullmatch(r"\{\d\}", word) is not None


def tell(
    server: Server,
    clients: int,
    story: Story,
    resp: int = 2,
    port: int | None = None,
    expected: Replies | None = None,
) -> Replies:
    """Flush `server`, run the (client index, command) steps in `story`, and return the replies.

    The result has a sorted list of (client index, raw reply) for each step. `clients` is the number
    of connections to open. If `expected` has Redis's result for the same story, each step also
    waits for the clients that Redis answered.
    """
    room = Room(server, clients, resp, port)
    with contextlib.closing(room):
        room.observer.call("FLUSHALL")
        found = []
        for (at, words), due in zip(story, expected or [[]] * len(story), strict=True):
            replies = room.step(at, words)
            # INFO still counts a client as blocked while a cross-shard wake-up is on its way, so
            # `step` may have returned before that client's reply.
            for client, _ in due:
                if client in room.waiting and not room.clients[client].is_quiet(SETTLED_SECONDS):
                    replies += room.settle()
            found.append(sorted(replies))
        return found
