"""Clients that track their acknowledged writes, for tests that kill the server under load.

Each `Writer` has its own keys, and sends one request at a time until its connection closes. Only
its last request can therefore be in doubt. `check` then compares the server's data with the
acknowledged writes:

    INCR        the counter has the last acknowledged value, or one more
    RPUSH       the list is 0, 1, 2, ...: nothing is lost, repeated or out of order
    SET         the key has the last acknowledged value, or the one in doubt
    LMOVE       each element is in exactly one of two lists, which may be on different shards
    MULTI       two counters, which may be on different shards, are always equal
"""

from __future__ import annotations

import random
import re
import threading
import time
from collections.abc import Callable

from protocol.replies import elements
from tests.support.resp_client import MalformedReplyError, RespClient, integer
from tests.support.servers import Server

TOKENS = 20
REFUSED_PAUSE_SECONDS = 0.005


class Span:
    """The range of a counter's possible values: from the last acknowledged to the last sent."""

    def __init__(self) -> None:
        self.low = self.high = 0

    def __contains__(self, value: int) -> bool:
        return self.low <= value <= self.high

    def __repr__(self) -> str:
        return f"{self.low}..{self.high}"


class Writer(threading.Thread):
    """A client thread that writes until its connection closes or `stopping` is set."""

    def __init__(self, server: Server, name: str, seed: int) -> None:
        super().__init__(daemon=True)
        self.server = server
        self.label = name
        self.source = random.Random(seed)
        self.counter = Span()
        self.pushed = Span()
        self.value = Span()
        self.both = Span()
        self.stopping = False
        self.done = 0  # acknowledged writes, except LMOVE
        self.problem = ""

    def again(self, server: Server, seed: int) -> Writer:
        """Return a new thread that takes over this writer's keys and counters after a crash."""
        writer = Writer(server, self.label, seed)
        writer.counter, writer.pushed = self.counter, self.pushed
        writer.value, writer.both = self.value, self.both
        return writer

    def key(self, name: str) -> str:
        return f"{self.label}:{name}"

    def prepare(self) -> None:
        """Create the list elements that `move` moves between two lists."""
        with self.server.client() as client:
            tokens = [str(token) for token in range(TOKENS)]
            assert client.call("RPUSH", self.key("a"), *tokens) == integer(TOKENS)

    def run(self) -> None:
        steps: list[Callable[[RespClient], None]] = [
            self.increment, self.push, self.set, self.move, self.both_grow,
        ]  # fmt: skip
        try:
            with self.server.client(timeout=30.0) as client:
                while not self.stopping:
                    self.source.choice(steps)(client)
        except OSError, MalformedReplyError:
            pass  # the last command is in doubt
        except AssertionError as error:
            self.problem = f"{self.label}: {error}"

    def grow(self, span: Span, ask: Callable[[], bytes], expected: bytes | None = None) -> None:
        span.high = span.low + 1
        reply = ask()
        if reply.startswith(b"-"):
            assert re.match(rb"-(LOADING|MISCONF|EXECABORT)", reply), reply
            span.high = span.low
            time.sleep(REFUSED_PAUSE_SECONDS)
            return
        assert expected is None or reply == expected, (reply, expected)
        span.low = span.high
        self.done += 1
        self.answered()

    def answered(self) -> None:
        """A hook for subclasses, called after each write that is counted in `done`."""

    def increment(self, client: RespClient) -> None:
        wanted = integer(self.counter.low + 1)
        self.grow(self.counter, lambda: client.call("INCR", self.key("n")), wanted)

    def push(self, client: RespClient) -> None:
        number = self.pushed.low
        wanted = integer(number + 1)
        self.grow(self.pushed, lambda: client.call("RPUSH", self.key("list"), number), wanted)

    def set(self, client: RespClient) -> None:
        number = self.value.low + 1
        self.grow(self.value, lambda: client.call("SET", self.key("value"), number), b"+OK\r\n")

    def move(self, client: RespClient) -> None:
        here, there = self.source.choice([("a", "b"), ("b", "a")])
        client.call("LMOVE", self.key(here), self.key(there), "LEFT", "RIGHT")

    def both_grow(self, client: RespClient) -> None:
        def ask() -> bytes:
            client.send(
                b"*1\r\n$5\r\nMULTI\r\n"
                + b"".join(
                    b"*2\r\n$4\r\nINCR\r\n$%d\r\n%b\r\n" % (len(key), key)
                    for key in (self.key("x").encode(), self.key("y").encode())
                )
                + b"*1\r\n$4\r\nEXEC\r\n"
            )
            return client.read_replies(4)[-1]

        wanted = b"*2\r\n" + integer(self.both.low + 1) * 2
        self.grow(self.both, ask, wanted)

    def check(self, client: RespClient) -> None:
        """Assert that the server has all acknowledged writes.

        A write that got no reply may or may not have run. Later checks expect whichever outcome is
        found now.
        """
        assert not self.problem, self.problem
        number = int(text(client.call("GET", self.key("n"))) or 0)
        assert number in self.counter, f"{self.label}: INCR {number}, not {self.counter}"
        pushed = elements(client.call("LRANGE", self.key("list"), 0, -1)) or []
        found = [int(text(item) or -1) for item in pushed]
        assert found == list(range(len(found))), f"{self.label}: out of order: {found}"
        assert len(found) in self.pushed, f"{self.label}: {len(found)} items, not {self.pushed}"
        value = int(text(client.call("GET", self.key("value"))) or 0)
        assert value in self.value, f"{self.label}: SET {value}, not {self.value}"
        tokens = [
            int(text(item) or -1)
            for name in ("a", "b")
            for item in elements(client.call("LRANGE", self.key(name), 0, -1)) or []
        ]
        assert sorted(tokens) == list(range(TOKENS)), f"{self.label}: moved: {sorted(tokens)}"
        x, y = (int(text(client.call("GET", self.key(name))) or 0) for name in ("x", "y"))
        assert x == y, f"{self.label}: a transaction is torn: {x} and {y}"
        assert x in self.both, f"{self.label}: EXEC {x}, not {self.both}"
        for span, there in (
            (self.counter, number), (self.pushed, len(found)), (self.value, value), (self.both, x),
        ):  # fmt: skip
            span.low = span.high = there


def text(reply: bytes) -> bytes | None:
    """Return the contents of a bulk reply, or None if it is null. Asserts the reply type."""
    assert reply.startswith(b"$"), reply
    return None if reply == b"$-1\r\n" else reply.split(b"\r\n", 1)[1][:-2]
