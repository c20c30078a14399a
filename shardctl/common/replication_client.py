"""Implements the replica's side of the replication protocol, for shardctl backup and migrate."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from typing import Final

from protocol.client.reply_reader import LINE_BYTES_MAX
from replication.replica.errors import LinkError
from replication.replica.payload import Payload
from shardctl.common.client import ProtocolError, Target, connect

RECEIVE_BYTES: Final = 256 * 1024


class ReplicationClient:
    """A connection for reading a server's replication stream.

    Once it is connected, its methods raise ConnectionError, TimeoutError or ProtocolError.
    """

    def __init__(self, target: Target) -> None:
        self.target = target
        self.socket = connect(target)
        self._unread = b""

    def close(self) -> None:
        self.socket.close()

    def interrupt(self) -> None:
        """Shut the socket down, so that a read that is blocked in another thread fails.

        This bypasses SSLSocket's own shutdown method, which is not thread-safe.
        """
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self.socket, socket.SHUT_RDWR)

    def send(self, data: bytes) -> None:
        with _as_connection_error():
            self.socket.sendall(data)

    def read_line(self) -> bytes:
        """Read a line, skipping the newlines that a primary sends while preparing a snapshot."""
        data = b""
        while b"\n" not in data:
            if len(data) > LINE_BYTES_MAX:
                raise ProtocolError("the reply is not RESP")
            data = (data + self._receive()).lstrip(b"\r\n")
        line, _, self._unread = data.partition(b"\n")
        return line.removesuffix(b"\r")

    def snapshot(self) -> Iterator[bytes]:
        try:
            payload = Payload(self.read_line())
        except LinkError as error:
            raise ProtocolError(str(error)) from None
        while not payload.done:
            yield payload.feed(self._receive())
        self._unread = payload.rest or self._unread

    def poll(self, seconds: float) -> bytes:
        """Return the next bytes of the replication stream, or b"" if none arrive in `seconds`."""
        self.socket.settimeout(seconds)
        try:
            return self._receive()
        except TimeoutError:
            return b""

    def _receive(self) -> bytes:
        with _as_connection_error():
            data, self._unread = self._unread or self.socket.recv(RECEIVE_BYTES), b""
        if not data:
            raise ConnectionError("the server closed the connection")
        return data


@contextlib.contextmanager
def _as_connection_error() -> Iterator[None]:
    """Turn an OSError other than a timeout into ConnectionError.

    Callers can then distinguish a network or TLS failure from a local disk error.
    """
    try:
        yield
    except TimeoutError:
        raise
    except OSError as error:
        raise ConnectionError(str(error)) from None
