"""One replica, as the replicator sees it: on its own socket, or through a worker's relay."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import time
from typing import Final, Protocol, cast

from protocol.errors import ProtocolError
from protocol.numbers import parse_int64
from protocol.resp import Scanner
from replication.history import History
from replication.primary.request import SyncRequest, enable_nagle
from replication.status import ReplicaState, ReplicaStatus, SyncStats

CHUNK_BYTES: Final = 256 * 1024
"""The most that is copied out of the backlog ahead of what the socket takes."""
COMMAND_BYTES_MAX: Final = 64 * 1024
"""Replicas send only acknowledgements."""

_log = logging.getLogger("shardis")


class Owner(Protocol):
    history: History
    stats: SyncStats

    def attach(self, replica: Replica) -> None: ...
    def detach(self, replica: Replica) -> None: ...
    def acknowledged(self) -> None: ...
    def has_room(self) -> None: ...


class Replica(asyncio.Protocol):
    """A cursor into the backlog, and what the replica has acknowledged.

    `unread` is input that came with the request. `worker` is the connection to the worker that has
    passed the replica's socket; None if it relays.
    """

    _transport: asyncio.Transport

    def __init__(
        self, owner: Owner, request: SyncRequest, unread: bytes, worker: socket.socket | None
    ) -> None:
        self._owner = owner
        self.request = request
        self._unread = unread
        self._worker = worker
        self._scanner = Scanner(bulk_bytes_max=COMMAND_BYTES_MAX)
        self.state: ReplicaState = "wait_bgsave"
        self.closed = False
        self.receives_rdb = False  # from its first byte on, a keep-alive newline would corrupt it
        self.streams = False
        self.cursor: int | None = None  # the offset sent so far; None: it needs no backlog
        self.acked = self.fsynced = -1
        self.connected_at = self.acked_at = time.monotonic()
        self.full_since: float | None = None  # the socket takes no more
        self.over_soft_since: float | None = None

    @property
    def name(self) -> str:
        handshake = self.request.handshake
        host = f"[{handshake.ip}]" if ":" in handshake.ip else handshake.ip
        return f"{host}:{handshake.port or '<unknown-replica-port>'}"

    @property
    def acknowledges(self) -> bool:
        return self.request.replid is not None and not self.request.handshake.rdb_only

    @property
    def lag_seconds(self) -> int:
        return int(time.monotonic() - self.acked_at) if self.state == "online" else 0

    @property
    def pending_bytes(self) -> int:
        """The part of the stream that is kept for it."""
        return 0 if self.cursor is None else self._owner.history.offset - self.cursor

    @property
    def buffered_bytes(self) -> int:
        return self._transport.get_write_buffer_size()

    def status(self) -> ReplicaStatus:
        return ReplicaStatus(
            client=self.request.client,
            ip=self.request.handshake.ip,
            port=self.request.handshake.port,
            state=self.state,
            offset=max(self.acked, 0),
            lag_seconds=self.lag_seconds,
            pending_bytes=self.pending_bytes,
            acknowledges=self.acknowledges,
        )

    # Output

    def send(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._owner.stats.output_bytes += len(data)
            if self._worker is not None:
                self._owner.stats.direct_bytes += len(data)
            self._transport.write(data)

    def feed(self, data: bytes) -> None:
        """`data` has just been appended to the history."""
        if self.streams and self.full_since is None:
            if self.pending_bytes == len(data) <= CHUNK_BYTES:
                self.cursor = self._owner.history.offset
                self.send(data)
            else:
                self._catch_up()

    def put_online(self, *, awaits_ack: bool) -> None:
        """After an RDB of unknown length, the replica must see the end marker before any more."""
        self.state, self.acked_at = "online", time.monotonic()
        self.streams = not awaits_ack
        self._catch_up()

    def _catch_up(self) -> None:
        backlog = self._owner.history.backlog
        while self.streams and self.full_since is None and self.pending_bytes:
            assert backlog is not None
            assert self.cursor is not None
            data = backlog.read(self.cursor, CHUNK_BYTES)
            self.cursor += len(data)
            self.send(data)

    def finish(self) -> None:
        """Close the connection once all output is sent."""
        self.full_since = time.monotonic()  # so that repl-timeout applies
        if self._worker is not None:
            self._transport.close()
        elif not self._transport.is_closing():
            self._transport.write_eof()

    def drop(self) -> None:
        if not self.closed:
            self.closed, self.streams, self.cursor = True, False, None
            self._transport.abort()
            if self._worker is not None:
                asyncio.get_running_loop().remove_reader(self._worker.fileno())
                self._worker.close()
            self._owner.detach(self)

    def report_activity(self, since: float) -> None:
        """Reset `idle` in CLIENT LIST if there was input that the worker has not seen."""
        if self._worker is not None and self.acked_at > since:
            with contextlib.suppress(OSError):
                self._worker.send(b"!")

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(CHUNK_BYTES)
        if self._worker is not None:
            asyncio.get_running_loop().add_reader(self._worker.fileno(), self.drop)
            if self.request.nagle:  # the event loop has just turned it off
                enable_nagle(transport.get_extra_info("socket").fileno())
        self._owner.attach(self)
        self.data_received(self._unread)

    def connection_lost(self, exc: Exception | None) -> None:
        self.drop()

    def pause_writing(self) -> None:
        self.full_since = time.monotonic()

    def resume_writing(self) -> None:
        self.full_since = None
        self._catch_up()
        self._owner.has_room()

    def data_received(self, data: bytes) -> None:
        self.acked_at = time.monotonic()  # a replica that is loading sends only newlines
        try:
            for args in self._scanner.feed(data):
                self._handle(args)
        except ProtocolError:
            self._reject("Protocol error from replica %s, disconnecting it", self.name)
        if self._scanner.pending > COMMAND_BYTES_MAX:
            self._reject("Oversized command from replica %s, disconnecting it", self.name)

    def _handle(self, args: list[bytes]) -> None:
        match [word.lower() for word in args]:
            case [b"replconf", b"ack", offset, *rest]:
                self.acked = max(self.acked, _offset(offset))
                if len(rest) > 1 and rest[0] == b"fack":
                    self.fsynced = max(self.fsynced, _offset(rest[1]))
                if self.state == "online" and not self.streams:
                    self.put_online(awaits_ack=False)
                self._owner.acknowledged()
            case [b"sync" | b"psync", *_] | [b"replconf", b"getack", *_]:
                pass
            case [name, *_]:
                shown = name[:128].decode(errors="replace")
                self._reject("Replica generated a reply to command %r, disconnecting it", shown)

    def _reject(self, message: str, detail: str) -> None:
        if not self.closed:
            _log.warning(message + ": %s", detail, self.request.description)
            self.drop()


def _offset(word: bytes) -> int:
    number = parse_int64(word)
    return -1 if number is None else number
