"""Defines `Link`, a pipelined connection that matches replies to requests and can be reopened."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from sentinel.core.address import Address, literal_ip
from sentinel.core.environment import NEVER, Connection, Environment, Value

PENDING_MAX: Final = 100
"""The limit on unanswered requests, for each group that shares a link; see `Link.ready`."""

OnReply = Callable[[Value], None]


class Link:
    """A pipelined connection. Closing it drops the callbacks of requests in flight."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._connection: Connection | None = None
        self._on_open: Callable[[], None] | None = None
        self.on_push: OnReply | None = None
        self.pending: deque[OnReply | None] = deque()
        self.groups = 1  # the number of groups that share this link
        self.is_open = False
        self.local_ip = ""
        self.dialed_at = NEVER
        self.active_at = NEVER  # time of the last reply, or of the first request after being idle

    @property
    def is_closed(self) -> bool:
        """Return whether the link is neither open nor connecting."""
        return self._connection is None

    @property
    def ready(self) -> bool:
        return self.is_open and len(self.pending) < PENDING_MAX * self.groups

    def dial(self, address: Address, on_open: Callable[[], None]) -> None:
        environment = self._environment
        self.dialed_at = self.active_at = environment.now()
        if not literal_ip(address.host):
            address.ip = environment.resolve(address.host) or address.ip
        if address.ip:
            self._on_open = on_open
            self._connection = environment.connect(address.ip, address.port, self)

    def send(self, words: Sequence[str], on_reply: OnReply | None = None) -> None:
        assert self._connection is not None
        if not self.pending:
            self.active_at = self._environment.now()
        self.pending.append(on_reply)
        self._connection.send(words)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self.lost()

    def opened(self, local_ip: str) -> None:
        assert self._on_open is not None
        self.is_open, self.local_ip = True, local_ip
        self._on_open()

    def received(self, value: Value) -> None:
        self.active_at = self._environment.now()
        callback = self.pending.popleft() if self.pending else self.on_push
        if callback is not None:
            callback(value)

    def lost(self) -> None:
        self._connection = self._on_open = self.on_push = None
        self.is_open = False
        self.pending.clear()
