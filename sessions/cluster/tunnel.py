"""Wraps MIGRATE's connections in TLS, when `tls-cluster` is on."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

READ_BYTES: Final = 64 << 10


class Tunnel:
    """A TLS client on top of the plain `send` and `receive` functions of a connection.

    Both functions take a timeout in milliseconds. The TLS handshake happens on first use. All
    failures raise OSError.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        send: Callable[[Any, int], Awaitable[None]],
        receive: Callable[[int], Awaitable[bytes]],
    ) -> None:
        self._send = send
        self._receive = receive
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing)

    async def send(self, data: Any, timeout_ms: int) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[await self._complete(partial(self._tls.write, rest), timeout_ms) :]

    async def receive(self, timeout_ms: int) -> bytes:
        return await self._complete(partial(self._tls.read, READ_BYTES), timeout_ms)

    async def _complete[T](self, operation: Callable[[], T], timeout_ms: int) -> T:
        while True:
            try:
                result = operation()
            except ssl.SSLWantReadError:
                await self._flush(timeout_ms)
                data = await self._receive(timeout_ms)
                if not data:
                    raise ConnectionResetError from None
                self._incoming.write(data)
            else:
                await self._flush(timeout_ms)
                return result

    async def _flush(self, timeout_ms: int) -> None:
        if self._outgoing.pending:
            await self._send(self._outgoing.read(), timeout_ms)
