"""Runs the TLS handshakes of one process, and hands the established connections to its reactor."""

from __future__ import annotations

import asyncio
import logging
import select
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from actors.ipc.pressure import PRESSURE, Level
from sessions.acl.certificates import log_in_by_certificate
from sessions.core.session import Session
from sessions.net.admission import Admission, address_of
from sessions.net.reactor import Reactor
from sessions.net.tls_stream import TlsStream

HANDSHAKE_SECONDS_MAX: Final = 10.0
HANDSHAKE_SLICE_SECONDS: Final = 0.002
"""The time slice for handshakes, after which established clients are served again."""
CONNECTION_BYTES: Final = 50 << 10
"""About what OpenSSL keeps for a connection, even an idle one."""

logger = logging.getLogger("shardis")


@dataclass(slots=True, eq=False)
class Handshake:
    """A TLS handshake in progress, either waiting for its socket or queued for its next step."""

    connection: socket.socket
    peer: Any
    stream: TlsStream
    refusal: bytes | None
    on_session: Callable[[Session], None] | None
    is_queued: bool = False


class TlsAcceptor:
    """Runs the TLS handshakes of incoming connections.

    New connections use the current `context`. Handshakes count towards maxclients.
    """

    def __init__(
        self,
        reactor: Reactor,
        admission: Admission,
        loop: asyncio.AbstractEventLoop,
        schedule_flush: Callable[[], None],
    ) -> None:
        self.context: ssl.SSLContext | None = None
        self.failed_handshakes = 0
        self._reactor = reactor
        self._admission = admission
        self._loop = loop
        self._schedule_flush = schedule_flush
        self._timeouts: dict[Handshake, asyncio.TimerHandle] = {}
        self._queue: deque[Handshake] = deque()
        self._count_at_shortage: int | None = None

    def take(
        self,
        connection: socket.socket,
        peer: Any,
        refusal: bytes | None = None,
        on_session: Callable[[Session], None] | None = None,
    ) -> None:
        """Take over a non-blocking socket, and start its TLS handshake. Raises OSError.

        The handshake must be the next data on the socket. After it, `on_session` is called with the
        new session, before any command runs. If `refusal` is set, the client instead gets that
        error and is disconnected.
        """
        stream = None if self.context is None else TlsStream(self.context, connection.fileno())
        # Only `primary-port` passes `on_session`. Other clients may use the connections beyond
        # maxclients that are kept for replicas and sentinels (sessions/net/reserve).
        is_main_port = on_session is None
        if stream is None or self._admission.admit(
            connection, is_main_port=is_main_port, has_memory=self.has_memory()
        ):
            connection.close()  # an error reply would cost a handshake
            return
        handshake = Handshake(connection, peer, stream, refusal, on_session)
        timeout = self._loop.call_later(HANDSHAKE_SECONDS_MAX, self._time_out, handshake)
        self._timeouts[handshake] = timeout
        self._wait(handshake, select.EPOLLIN)

    def has_memory(self) -> bool:
        """False once a shortage has admitted its share of additional connections."""
        if PRESSURE.poll() < Level.REFUSE:
            self._count_at_shortage = None
            return True
        count = self._admission.connections["tls"] + len(self._timeouts)
        if self._count_at_shortage is None:
            self._count_at_shortage = count
        return (count - self._count_at_shortage) * CONNECTION_BYTES < PRESSURE.unit_bytes // 2

    def _wait(self, handshake: Handshake, events: int) -> None:
        handshake.is_queued = False
        on_ready = partial(self._enqueue, handshake)
        try:
            self._reactor.watch(handshake.connection.fileno(), events, on_ready)
        except OSError as error:
            self._fail(handshake, str(error))

    def _enqueue(self, handshake: Handshake) -> None:
        self._reactor.unwatch(handshake.connection.fileno())
        if not self._queue:
            self._loop.call_soon(self._run_queue)
        handshake.is_queued = True
        self._queue.append(handshake)

    def _run_queue(self) -> None:
        deadline = time.monotonic() + HANDSHAKE_SLICE_SECONDS
        try:
            while self._queue and time.monotonic() < deadline:
                if (handshake := self._queue.popleft()) in self._timeouts:
                    self._step(handshake)
        finally:
            if self._queue:
                self._loop.call_soon(self._run_queue)

    def _step(self, handshake: Handshake) -> None:
        try:
            events = handshake.stream.handshake()
        except OSError as error:
            self._fail(handshake, str(error))
            return
        if events:
            self._wait(handshake, events)
        else:
            self._establish(handshake)

    def _establish(self, handshake: Handshake) -> None:
        admission, connection, stream = self._admission, handshake.connection, handshake.stream
        if refusal := handshake.refusal or admission.refusal(connection, handshake.peer):
            stream.close(refusal)
            self._drop(handshake)
            return
        try:
            identity = admission.register(connection, handshake.peer, "tls")
        except OSError:
            self._drop(handshake)
            return
        self._timeouts.pop(handshake).cancel()
        session = self._reactor.adopt(connection, identity, stream)
        if handshake.on_session is not None:
            handshake.on_session(session)
        if (field := admission.settings["tls-auth-clients-user"]) != "off":
            log_in_by_certificate(admission.accounts, session, stream.peer_certificate(), field)
        self._reactor.read_now(session)  # commands may have arrived with the handshake
        self._schedule_flush()

    def _time_out(self, handshake: Handshake) -> None:
        if not handshake.is_queued:
            self._reactor.unwatch(handshake.connection.fileno())
        self._fail(handshake, "TLS handshake timed out")

    def _fail(self, handshake: Handshake, reason: str) -> None:
        connection = handshake.connection
        self.failed_handshakes += 1
        logger.warning(
            "Error accepting a client connection: %s (addr=%s laddr=%s)",
            reason,
            address_of(connection.family, handshake.peer),
            address_of(connection.family, connection.getsockname()),
        )
        self._drop(handshake)

    def _drop(self, handshake: Handshake) -> None:
        self._timeouts.pop(handshake).cancel()
        self._admission.release()
        handshake.connection.close()
