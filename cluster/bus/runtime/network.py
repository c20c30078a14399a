"""Manages the TCP and TLS connections between this node and the other cluster nodes."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from actors.system.diagnosis import VERBOSE
from cluster.bus.core import links, machine
from cluster.bus.core.codec import PacketError, Parser
from cluster.bus.core.model import Link
from cluster.bus.core.state import State
from cluster.bus.runtime.event_queue import EventQueue
from sessions.net import tls_context

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

STRANGERS_MAX: Final = 1024
"""The limit on inbound connections from unknown peers. The oldest is closed to make room."""
STRANGER_BYTES_MAX: Final = 64 << 20
"""The limit on the total bytes buffered for unknown peers."""
UNCHECKED_BYTES_MAX: Final = 1 << 20
"""STRANGER_BYTES_MAX is checked at each tick, and after this much input from unknown peers."""
ACCEPT_RETRY_SECONDS: Final = 0.1

logger = logging.getLogger("shardis")


class TlsContexts(NamedTuple):
    server: ssl.SSLContext | None = None
    client: ssl.SSLContext | None = None

    @classmethod
    def load(cls, values: ConfigValues) -> TlsContexts:
        """Load the bus's TLS contexts. Raises TlsError.

        Peers always need a certificate, because the bus has no passwords.
        """
        if not values["tls-cluster"]:
            return cls()
        server = tls_context.server_context({**values, "tls-auth-clients": "yes"})
        return cls(server, tls_context.client_context(values))


class Wire(asyncio.Protocol):
    """The TCP or TLS connection that carries one bus link to another node."""

    def __init__(self, network: Network, link: Link) -> None:
        self.link = link
        self.local_ip = self.peer_ip = ""
        self._network = network
        self._parser = Parser()
        self._transport: asyncio.Transport | None = None
        self._early = bytearray()
        self._opening: asyncio.Task[object] | None = None
        network.wires[self] = None

    @property
    def buffered_bytes(self) -> int:
        return self._transport.get_write_buffer_size() if self._transport else len(self._early)

    @property
    def memory_bytes(self) -> int:
        return self.buffered_bytes + len(self._parser.buffer)

    def open(self, opening: Coroutine[Any, Any, object]) -> None:
        self._opening = asyncio.create_task(opening)
        self._opening.add_done_callback(self._opened)

    def _opened(self, opening: asyncio.Task[object]) -> None:
        self._opening = None
        if not opening.cancelled() and (error := opening.exception()):
            level = VERBOSE if isinstance(error, ssl.SSLError) else logging.DEBUG
            logger.log(level, "Cluster bus connection failed: %s", error)
            self.connection_lost(None)

    def send(self, data: bytes) -> None:
        if self.link.closed:
            return
        if self._transport is None:
            self._early += data
        elif not self._transport.is_closing():
            self._transport.write(data)

    def close(self) -> None:
        """Abort the connection and free its buffers.

        The buffers are cleared explicitly, because a reference cycle keeps this object alive.
        """
        del self._network.wires[self]
        self._parser.buffer.clear()
        self._early.clear()
        if self._transport:
            self._transport.abort()
            self._transport = None
        elif self._opening:
            self._opening.cancel()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        local, peer = map(transport.get_extra_info, ("sockname", "peername"))
        # Connecting to a free local port can connect a socket to itself, and so occupy the port.
        if self.link.closed or not local or not peer or local == peer:
            self._transport.abort()
            return
        self.local_ip, self.peer_ip = local[0], peer[0]
        self.send(bytes(self._early))
        self._early.clear()
        if not self.link.inbound:
            self._network.events.post(lambda: machine.connected(self._network.enter(), self.link))

    def data_received(self, data: bytes) -> None:
        if self._network.events.is_paused and self._transport:
            self._transport.pause_reading()
            self._network.events.post(lambda: self._resume(data))
        else:
            self._receive(data)

    def _resume(self, data: bytes) -> None:
        self._receive(data)
        if self._transport and not self._transport.is_closing():
            self._transport.resume_reading()

    def _receive(self, data: bytes) -> None:
        if self.link.closed:
            return
        state = self._network.enter()
        try:
            for packet in self._parser.feed(data):
                machine.receive(state, self.link, packet)
        except PacketError as error:
            logger.warning("Closing the cluster bus link with %s: %s", self.peer_ip, error)
            links.close(state, self.link)
        if self.link.node is None:
            self._network.count_unknown_peer_input(state, len(data))

    def connection_lost(self, exc: Exception | None) -> None:
        self._network.events.post(lambda: links.close(self._network.enter(), self.link))


class Network:
    """Opens and accepts the cluster bus's connections, and limits those from unknown peers.

    It calls `enter` before handling each network event, to get the cluster state to update.
    """

    def __init__(self, enter: Callable[[], State], tls: TlsContexts) -> None:
        self.enter = enter
        self.events = EventQueue()
        self.tls = tls
        self.source_ip = ""
        self.wires: dict[Wire, None] = {}  # oldest first
        self._unchecked_bytes = 0
        self._loop = asyncio.get_running_loop()

    def connect(self, ip: str, port: int, link: Link) -> Wire:
        wire = Wire(self, link)
        source = (self.source_ip, 0) if self.source_ip else None
        connect = self._loop.create_connection
        wire.open(connect(lambda: wire, ip, port, ssl=self.tls.client, local_addr=source))
        return wire

    def listen(self, listener: socket.socket) -> None:
        listener.setblocking(False)
        self._loop.add_reader(listener, self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        if self.events.is_paused:
            self._loop.remove_reader(listener)
            self.events.post(lambda: self._resume_accepting(listener))
            return
        try:
            peer, _ = listener.accept()
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        except OSError as error:
            logger.log(VERBOSE, "Error accepting a cluster bus connection: %s", error)
            self._loop.remove_reader(listener)
            self._loop.call_later(ACCEPT_RETRY_SECONDS, self.listen, listener)
            return
        link = Link(self.enter().now, inbound=True, established=True)
        wire = link.connection = Wire(self, link)
        wire.open(self._loop.connect_accepted_socket(lambda: wire, peer, ssl=self.tls.server))

    def _resume_accepting(self, listener: socket.socket) -> None:
        self.listen(listener)
        self._accept(listener)  # now, because the next save may begin before the next poll

    def count_unknown_peer_input(self, state: State, size: int) -> None:
        self._unchecked_bytes += size
        if self._unchecked_bytes >= UNCHECKED_BYTES_MAX:
            self.limit_strangers(state)

    def limit_strangers(self, state: State) -> None:
        self._unchecked_bytes = 0
        strangers = [wire for wire in self.wires if wire.link.node is None]
        for wire in strangers[:-STRANGERS_MAX]:
            links.close(state, wire.link)
        used = 0
        for wire in sorted(strangers[-STRANGERS_MAX:], key=lambda wire: wire.memory_bytes):
            used += wire.memory_bytes
            if used > STRANGER_BYTES_MAX:
                links.close(state, wire.link)
