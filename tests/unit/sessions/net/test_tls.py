"""The driver of TLS connections, with a transport and a loop that the test plays."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from sessions.net.tls import CHUNK_BYTES, FLUSH_BYTES_MAX, TlsConnection, TlsDriver
from tests.support.certificates import HAS_OPENSSL, certificates, client_context
from tests.support.rig import Rig

pytestmark = pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command")


class Transport:
    """It takes so many bytes and then says that it is full, once, as those of event loops do."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.written = bytearray()
        self.protocol: Any = None
        self.full = False

    def write(self, data: bytes) -> None:
        self.written += data
        if len(self.written) > self.room and not self.full:
            self.full = True
            self.protocol.pause_writing()

    def set_write_buffer_limits(self, high: int) -> None:
        pass

    def pause_reading(self) -> None:
        pass

    resume_reading = pause_reading


class Loop:
    """What is to be called soon is called by the test."""

    def __init__(self) -> None:
        self.soon: list[Callable[[], object]] = []

    def call_soon(self, function: Callable[[], object]) -> None:
        self.soon.append(function)

    def call_later(self, seconds: float, *_: object) -> Any:
        return SimpleNamespace(cancel=lambda: None)

    def run(self) -> None:
        while self.soon:
            self.soon.pop(0)()


def connected(rig: Rig, loop: Loop, transport: Transport) -> TlsConnection:
    """A connection whose handshake is over."""
    host = SimpleNamespace(
        loop=loop,
        reactor=SimpleNamespace(
            reads=0,
            writes=0,
            input_bytes=0,
            output_bytes=0,
            before_output=None,
            check_word=lambda: None,
        ),
        admission=SimpleNamespace(
            refusal=lambda *_: None, register=lambda *_: (1, "there:1", "here:1")
        ),
        schedule_flush=lambda: None,
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates().server_crt, certificates().server_key)
    driver = TlsDriver(host, rig.dispatcher)  # type: ignore[arg-type]
    connection = TlsConnection(driver, None, None, context)  # type: ignore[arg-type]
    connection._socket = SimpleNamespace()  # type: ignore[assignment]
    transport.protocol = connection
    connection.connection_made(transport)  # type: ignore[arg-type]
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context().wrap_bio(incoming, outgoing, server_hostname="localhost")
    while connection.session is None:
        with contextlib.suppress(ssl.SSLWantReadError):
            client.do_handshake()
        data = outgoing.read()
        connection.get_buffer(len(data))[: len(data)] = data
        connection.buffer_updated(len(data))
        loop.run()
        incoming.write(bytes(transport.written))
        transport.written.clear()
    return connection


def test_a_full_transport_gets_nothing_more_until_it_says_so() -> None:
    """A reply that took several turns once went all the way into the transport, where no limit of
    output counts it."""
    rig, loop = Rig(1), Loop()
    transport = Transport(FLUSH_BYTES_MAX * 3 // 2)
    connection = connected(rig, loop, transport)
    session = connection.session
    assert session is not None
    session.say(b"x" * (8 * FLUSH_BYTES_MAX))
    connection.flush_session(session)  # its turn is over before the transport is full,
    connection.flush_session(session)  # which it is before others have had theirs
    assert transport.full
    loop.run()
    assert len(transport.written) < transport.room + 2 * CHUNK_BYTES
    assert session.output_bytes > 6 * FLUSH_BYTES_MAX
    transport.room = 1 << 30
    connection.resume_writing()
    loop.run()
    assert session.output_bytes == 0
