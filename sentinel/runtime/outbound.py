"""Opens a sentinel's connections to the monitored servers and to other sentinels."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Sequence
from typing import Final, cast

from actors.system.diagnosis import VERBOSE
from protocol.client.reply_reader import ReplyReader
from protocol.client.requests import encode
from protocol.settings.words import bytes_of, text_of
from router.common.log import logger
from sentinel.core.environment import ErrorReply, Receiver

REPLY_BYTES_MAX: Final = 1 << 20
REPLY_DEPTH_MAX: Final = 4
CLOSE_SECONDS_MAX: Final = 1.0


class Outbound(asyncio.Protocol):
    """A connection to a server or another sentinel, which passes each reply to `receiver`.

    `source` is the local IP address to connect from, or "" for any. A malformed or oversized reply
    closes only this connection.
    """

    def __init__(
        self, ip: str, port: int, receiver: Receiver, tls: ssl.SSLContext | None, source: str
    ) -> None:
        self._name = f"{ip}:{port}"
        self._receiver: Receiver | None = receiver
        self._transport: asyncio.Transport | None = None
        self._reader = reply_reader()
        self._connecting = asyncio.create_task(self._connect(ip, port, tls, source))

    async def _connect(self, ip: str, port: int, tls: ssl.SSLContext | None, source: str) -> None:
        try:
            await asyncio.get_running_loop().create_connection(
                lambda: self, ip, port, ssl=tls, local_addr=(source, 0) if source else None
            )
        except (OSError, ValueError) as error:
            self.connection_lost(error)

    def send(self, words: Sequence[str]) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(encode([bytes_of(word) for word in words]))

    def close(self) -> None:
        self._receiver = None
        self._connecting.cancel()
        if self._transport is not None:
            # Flush first: a failover that times out sends its last commands and disconnects.
            self._transport.close()
            asyncio.get_running_loop().call_later(CLOSE_SECONDS_MAX, self._transport.abort)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        local = transport.get_extra_info("sockname")
        # Connecting to a closed local port can make TCP connect the socket to itself.
        if self._receiver is None or local in (None, transport.get_extra_info("peername")):
            self._transport.abort()
        else:
            self._receiver.opened(local[0])

    def connection_lost(self, exc: Exception | None) -> None:
        receiver, self._receiver, self._transport = self._receiver, None, None
        if receiver is not None:
            logger.log(VERBOSE, "Connection to %s failed: %s", self._name, exc or "closed")
            receiver.lost()

    def data_received(self, data: bytes) -> None:
        try:
            values = self._reader.feed(data)
        except ValueError as error:
            if self._transport is not None:
                self._transport.abort()
            self.connection_lost(error)
            return
        for value in values:
            if self._receiver is not None:
                self._receiver.received(value)


def reply_reader() -> ReplyReader:
    return ReplyReader(
        text_of, lambda text: ErrorReply(text_of(text)), REPLY_BYTES_MAX, REPLY_DEPTH_MAX
    )
