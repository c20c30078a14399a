"""Clients that reconnect and resend a command once if their connection fails."""

from __future__ import annotations

from typing import Any

from tests.support.resp_client import encode
from tests.support.servers import Server


class RetryingClient:
    """A client that resends a command once on a new connection after a disconnect or timeout."""

    def __init__(self, server: Server, timeout: float) -> None:
        self.server = server
        self.timeout = timeout
        self.client = server.client(timeout)
        self.unanswered = b""
        self.reconnects = 0

    def __enter__(self) -> RetryingClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()

    def call(self, *args: bytes | str | int) -> bytes:
        self.send(encode(*args))
        return self.read_reply(self.timeout)

    def send(self, data: bytes) -> None:
        self.unanswered = data
        try:
            self.client.send(data)
        except OSError:
            self._again()

    def read_reply(self, timeout: float | None = None) -> bytes:
        try:
            return self.client.read_reply(timeout or self.timeout)
        except OSError:
            self._again()
            return self.client.read_reply(timeout or self.timeout)

    def _again(self) -> None:
        self.client.close()
        self.reconnects += 1
        self.client = self.server.client(self.timeout)
        self.client.send(self.unanswered)


class Retrying:
    """Wraps a server so that `client` returns a RetryingClient."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.clients: list[RetryingClient] = []

    def client(self, timeout: float = 10.0) -> Any:
        self.clients.append(RetryingClient(self.server, timeout))
        return self.clients[-1]

    @property
    def reconnects(self) -> int:
        return sum(client.reconnects for client in self.clients)
