"""Hands a replica's connection from a worker to the replication process (the replicator).

There are two ways to do that:

- `Lease`: the worker passes the socket itself to the replicator. This is the usual case.
- `Relay`: the worker copies bytes in both directions, because the socket cannot be passed, as with
  TLS.

Either way, the worker keeps the replica's session, so ACLs, CLIENT LIST and CLIENT KILL work as for
any client.
"""

from __future__ import annotations

import asyncio
import re
import select
import socket
from typing import Final, cast

from protocol.addresses import split_address
from protocol.knobs import knob
from protocol.settings.words import text_of
from replication.primary.request import SyncRequest, enable_nagle
from replication.stream.endpoint import read_wakeups
from sessions.commands.replication import Handshake
from sessions.core.session import Session
from sessions.host.barriers import Barriers

WINDOW_BYTES: Final = knob("relay-window-bytes", 512 * 1024, lowest=64)
"""About how much output a `Relay` buffers.

The rest stays in the backlog, where the replicator enforces the output buffer limit.
"""
INPUT_BYTES_MAX: Final = 1024 * 1024
"""A replica is dropped if this much of its input is waiting for the replicator to read it."""
TEXT_LENGTH_MAX: Final = 1024
POLL_SECONDS_MIN: Final = 0.001
POLL_SECONDS_MAX: Final = 0.02
NEEDS_EOF: Final = b"-ERR Filtered replica requires EOF capability\r\n"
UNAVAILABLE: Final = b"-NOMASTERLINK Can't SYNC while the replicator is restarting\r\n"
UNSAFE: Final = re.compile(r"[^!-~]|[,=]")
"""Characters that would break a line of INFO or of the server log."""


async def relay_replica(host: Barriers, session: Session, args: list[bytes], path: str) -> bytes:
    """Pass a replica that sent SYNC or PSYNC to the replication process.

    `path` is that process's Unix socket. Return b"" when the replica's connection ends, or an error
    reply if the sync could not begin.
    """
    handshake = session.handshake = session.handshake or Handshake()
    if handshake.only_functions and not handshake.eof:
        return NEEDS_EOF
    if session.has_left:
        return b""
    request = _request_of(session, handshake, args)
    is_plain = session.driver is host.reactor and session.transport != "tls"
    passes = is_plain and not session.output_bytes + session.input_bytes
    end = socket.socket(socket.AF_UNIX)
    try:
        end.setblocking(False)
        end.connect(path)
        socket.send_fds(end, [request.encode()], [session.descriptor] if passes else [])
    except OSError:
        end.close()
        return UNAVAILABLE
    session.become_link()
    if passes:
        await Lease(host, session, end).run()
        return b""
    if request.nagle:
        enable_nagle(session.descriptor)
    _, relay = await host.loop.create_unix_connection(lambda: Relay(host, session), sock=end)
    try:
        if not session.has_left:
            await relay.run()
    finally:
        relay.close()
    return b""


def _request_of(session: Session, handshake: Handshake, args: list[bytes]) -> SyncRequest:
    ip = handshake.ip or split_address(session.address)[0]
    handshake.ip = UNSAFE.sub("_", ip)
    replid, offset = None, -1
    if len(args) > 1:
        replid, offset = UNSAFE.sub("_", text_of(args[1][:TEXT_LENGTH_MAX])), int(args[2])
    description = session.description()[:TEXT_LENGTH_MAX]
    nagle = bool(session.settings["repl-disable-tcp-nodelay"])
    return SyncRequest(session.id, description, handshake, replid, offset, nagle)


class Lease:
    """Keeps a replica registered as a client while the replication process uses its socket.

    `end` is this worker's connection to that process. If either side closes it, the replica is
    disconnected.
    """

    def __init__(self, host: Barriers, session: Session, end: socket.socket) -> None:
        self._host = host
        self._session = session
        self._end = end
        self._ended = asyncio.Event()

    async def run(self) -> None:
        self._host.reactor.lend(self._session)
        self._session.reader = self
        self._host.loop.add_reader(self._end.fileno(), self._readable)
        try:
            await self._ended.wait()
        finally:
            self._host.loop.remove_reader(self._end.fileno())
            self._end.close()
            self._session.reader = None
            self._session.abort()

    def wake(self) -> None:
        """Do nothing. The worker calls this when the replica's session has new input.

        The replica's socket is read by the replication process, not by this worker.
        """

    def leave(self) -> None:
        self._ended.set()

    def _readable(self) -> None:
        if read_wakeups(self._end):
            self._session.touch()
        else:
            self.leave()


class Relay(asyncio.Protocol):
    """Copies bytes both ways between a replica (`session`) and the replication process.

    It is used when the replica's socket cannot be passed to that process, as with TLS.
    """

    _transport: asyncio.Transport

    def __init__(self, host: Barriers, session: Session) -> None:
        self._host = host
        self._session = session
        self._ended = asyncio.Event()
        self._window_bytes = 0  # added since the session's output was last empty
        self._is_complete = False
        self._hangup = select.poll()

    async def run(self) -> None:
        self._session.reader = self
        self.wake()
        await self._ended.wait()

    def close(self) -> None:
        self._ended.set()
        self._session.reader = None
        self._transport.abort()
        if self._is_complete and not self._session.output_bytes:
            self._session.close_after_reply()
        else:
            self._session.abort()

    # From the replica

    def wake(self) -> None:
        data = self._session.take_input()
        if self._transport.is_closing():
            return
        self._transport.write(data)
        if self._transport.get_write_buffer_size() > INPUT_BYTES_MAX:
            self.leave()

    def leave(self) -> None:
        self._ended.set()

    # From the replicator

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._hangup.register(transport.get_extra_info("socket").fileno(), select.POLLHUP)

    def data_received(self, data: bytes) -> None:
        if not self._session.output_bytes:
            self._window_bytes = 0
        self._window_bytes += len(data)
        self._session.say(data)
        self._host.reactor.flush_sessions()
        if self._window_bytes >= WINDOW_BYTES:
            self._transport.pause_reading()
            self._await_output(POLL_SECONDS_MIN)

    def eof_received(self) -> bool:
        # The replicator shuts down only its sending side if the replica should still get the
        # remaining output. To drop the replica at once, it closes the socket.
        self._is_complete = True
        self._await_output(POLL_SECONDS_MIN)
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended.set()

    def _await_output(self, delay_seconds: float) -> None:
        """Resume relaying to the replica once its output buffer is empty.

        While the buffer has data, check again after `delay_seconds`. If the replication process has
        finished sending or disconnected, close the relay instead of resuming.
        """
        if self._ended.is_set():
            return
        if self._transport.is_closing() or self._hangup.poll(0):
            self.leave()
        elif self._session.output_bytes:
            # Poll, because a callback would add a branch to every client's writes.
            longer = min(delay_seconds * 1.25, POLL_SECONDS_MAX)
            self._host.loop.call_later(delay_seconds, self._await_output, longer)
        elif self._is_complete:
            self.leave()
        else:
            self._transport.resume_reading()
