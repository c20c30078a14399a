"""Manages a replica's socket to its primary, with backpressure and `repl-timeout`."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from protocol.knobs import knob
from replication.history import HEARTBEAT
from replication.replica.errors import LinkError
from replication.status import LinkStatus
from sessions.host.direct_input import DirectInput
from sessions.net.poller import Poller
from sessions.net.tls_context import TlsError, outgoing_context

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

UNREAD_BYTES_MAX: Final = knob("replica-unread-bytes", 4 << 20, lowest=16 << 10)
UNSENT_BYTES_MAX: Final = 1 << 20
"""With this much unsent output, the primary is not reading, so further output is dropped."""
LINE_BYTES_MAX: Final = 4096
LOST: Final = "Connection with master lost."
TIMEOUTS: Final = {
    "handshake": "Timeout connecting to the MASTER...",
    "sync": "Timeout receiving bulk data from MASTER... If the problem persists try to set the "
    "'repl-timeout' parameter in redis.conf to a larger value.",
    "connected": "MASTER timeout: no data nor PING received...",
}


class Connection(asyncio.Protocol):
    """A replica's connection to its primary.

    Only one task may read from it at a time. Input that arrived before the connection was lost can
    still be read.
    """

    def __init__(self, status: LinkStatus) -> None:
        self._status = status
        self._transport: asyncio.Transport | None = None
        self._chunks: deque[bytes] = deque()
        self._arrived = asyncio.Event()
        self.on_input: Callable[[], None] = self._arrived.set  # also called on close
        self._paused = False
        self._direct_input: DirectInput | None = None
        self._waiting_since: float | None = None
        self.unread_bytes = 0
        self.acked_offset = -1  # the highest that this connection has acknowledged
        self.failure = ""

    async def open(self, address: tuple[str, int], settings: ConfigValues) -> None:
        """Connect to the primary. Raises LinkError."""
        loop = asyncio.get_running_loop()
        try:
            context = outgoing_context(settings) if settings["tls-replication"] else None
            source = (settings["bind-source-addr"], 0) if settings["bind-source-addr"] else None
            connect = partial(
                loop.create_connection,
                lambda: self,
                ssl=context,
                server_hostname=address[0] if context else None,
                local_addr=source,
            )
            # Resolve outside the timeout, or an unresponsive nameserver could always use it up.
            found = await loop.getaddrinfo(*address, type=socket.SOCK_STREAM)
            *others, last = (_with_scope(entry[4]) for entry in found)
            async with asyncio.timeout(settings["repl-timeout"]):
                for ip in others:
                    with contextlib.suppress(OSError):
                        await connect(ip, address[1])
                        return
                await connect(last, address[1])
        except TimeoutError:
            raise LinkError(TIMEOUTS["handshake"]) from None
        except (OSError, ValueError, TlsError) as error:
            raise LinkError(f"Error condition on socket for SYNC: {_reason(error)}") from None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._status.address = _address(transport.get_extra_info("peername"))
        self._status.local_address = _address(transport.get_extra_info("sockname"))
        self._status.last_io = time.monotonic()

    def read_directly(self, poller: Poller) -> None:
        """Read the socket through `poller`, an epoll set, bypassing the asyncio transport.

        The connection switches back to asyncio the next time that it pauses reading.
        """
        if self._direct_input is None and self._transport and not self._paused:
            self._direct_input = DirectInput(poller, self._transport, self.data_received)

    def _end_direct_input(self) -> None:
        if self._direct_input is not None:
            self._direct_input.close()
            self._direct_input = None

    def data_received(self, data: bytes) -> None:
        if self._status.read_offset == self.acked_offset:
            data = data.lstrip(HEARTBEAT)
        if data:
            self._chunks.append(data)
        self.unread_bytes += len(data)
        self._status.input_bytes += len(data)
        self._status.last_io = time.monotonic()
        if self._status.state == "connected":
            self._status.read_offset += len(data)
        if self.unread_bytes > UNREAD_BYTES_MAX and self._transport and not self._paused:
            self._paused = True
            self._end_direct_input()
            self._transport.pause_reading()
        self._waiting_since = None
        self.on_input()

    def connection_lost(self, exc: Exception | None) -> None:
        self.close(f"{LOST} {exc}" if isinstance(exc, ssl.SSLError) else LOST)

    def close(self, reason: str = LOST) -> None:
        self.failure = self.failure or reason
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()
        self._end_direct_input()
        asyncio.get_running_loop().call_soon(self.on_input)

    def check_timeout(self, seconds: float) -> None:
        """Close the connection if its reader has waited for input for more than `seconds`.

        Time spent applying input does not count.
        """
        if self._waiting_since is not None and time.monotonic() - self._waiting_since > seconds:
            self.close(TIMEOUTS[self._status.state])

    def send(self, data: bytes) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if transport.get_write_buffer_size() < UNSENT_BYTES_MAX:
            transport.write(data)

    async def read(self) -> bytes:
        """Wait for the next chunk of input, and return it. Raises LinkError."""
        while not (data := self.take()):
            self._arrived.clear()
            await self._arrived.wait()
        return data

    def take(self) -> bytes:
        """Return the next chunk of input, or b"" if none has arrived.

        Raises LinkError once the connection is closed and all input has been read.
        """
        if not self._chunks:
            if self.failure:
                raise LinkError(self.failure)
            self._waiting_since = time.monotonic()
            return b""
        data = self._chunks.popleft()
        self.unread_bytes -= len(data)
        if self._paused and self._transport and self.unread_bytes < UNREAD_BYTES_MAX // 2:
            self._paused = False
            self._transport.resume_reading()
        return data

    def unread(self, data: bytes) -> None:
        if data:
            self._chunks.appendleft(data)
            self.unread_bytes += len(data)

    async def read_line(self) -> bytes:
        """Return the next line, skipping the primary's keepalive newlines. Raises LinkError."""
        data = b""
        while b"\n" not in data:
            if len(data) > LINE_BYTES_MAX:
                raise LinkError("Bad protocol from MASTER: a reply is too long")
            data = (data + await self.read()).lstrip(b"\r\n")
        line, _, rest = data.partition(b"\n")
        self.unread(rest)
        return line.removesuffix(b"\r")


def _address(name: tuple[Any, ...] | None) -> str:
    host, port = name[:2] if name else ("?", 0)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _with_scope(address: tuple[Any, ...]) -> str:
    """Return the IP of a socket address, followed by "%scope" if it has an IPv6 scope.

    A link-local address is unreachable without its scope.
    """
    return f"{address[0]}%{address[3]}" if any(address[3:]) else str(address[0])


def _reason(error: Exception) -> str:
    if isinstance(error, ConnectionError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or type(error).__name__
