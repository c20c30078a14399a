"""A small RESP client for shardctl: one connection, one command at a time, RESP2."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from protocol.reply_reader import ReplyReader
from protocol.requests import encode
from protocol.words import bytes_of

RECEIVE_BYTES: Final = 64 * 1024
REPLY_BYTES_MAX: Final = 4 << 30
DEPTH_MAX: Final = 32
TIMEOUT_SECONDS: Final = 10.0
"""Exceeds the time that INFO waits for a busy process, so that the others are still reported."""


class ServerError(Exception):
    """An error reply from the server."""


class ProtocolError(Exception):
    """The peer does not speak RESP, or is not shardis."""


@dataclass(frozen=True, slots=True)
class Target:
    """A server's address, credentials and TLS options."""

    host: str = "127.0.0.1"
    port: int = 6379
    path: str = ""  # a Unix socket to use instead of host and port
    user: str = ""
    password: str = ""
    tls: bool = False
    ca_file: str = ""  # empty: use the system's CAs
    certificate_file: str = ""
    key_file: str = ""
    verify: bool = True
    timeout_seconds: float = TIMEOUT_SECONDS
    tls_name: str = ""  # what the certificate must name; empty: the host
    node_id: str = ""  # the ID of the cluster node expected at this address

    def __str__(self) -> str:
        return self.path or f"{self.host}:{self.port}"

    def context(self) -> ssl.SSLContext:
        """Build the TLS context. Raises OSError if a file cannot be read."""
        context = ssl.create_default_context(cafile=self.ca_file or None)
        # Python 3.13 made this the default. It rejects a CA from a plain `openssl req -x509`.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.check_hostname = self.verify
        if not self.verify:
            context.verify_mode = ssl.CERT_NONE
        if self.certificate_file:
            context.load_cert_chain(self.certificate_file, self.key_file or None)
        return context


class Client:
    """A connection to a server; a context manager."""

    def __init__(self, target: Target, *, exact: bool = False) -> None:
        """Connect, and authenticate if there is a password. Raises OSError, ServerError.

        With `exact`, invalid UTF-8 in replies round-trips, but must be escaped before printing.
        """
        self.target = target
        errors = "surrogateescape" if exact else "replace"
        self._reader = ReplyReader(
            lambda data: data.decode("utf-8", errors),
            lambda data: ServerError(data.decode("utf-8", "replace")),
            REPLY_BYTES_MAX,
            DEPTH_MAX,
        )
        self._unread: list[Any] = []
        self._pending = 0  # replies, including those to calls that timed out or were interrupted
        self._has_replied = False
        self._socket = connect(target)
        if target.password or target.user:
            try:
                user = [target.user] if target.user else []
                self.call("AUTH", *user, target.password)
            except BaseException:
                self.close()
                raise

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

    def call(self, *words: str | bytes) -> Any:
        """Run a command and return its reply. Raises ServerError, ProtocolError, OSError."""
        (reply,) = self._exchange([words])
        if isinstance(reply, ServerError):
            raise reply
        return reply

    def call_patiently(self, *words: str | bytes) -> Any:
        """Like `call`, but without a timeout, for commands that take longer with more data."""
        limit = self._socket.gettimeout()
        self._socket.settimeout(None)
        try:
            return self.call(*words)
        finally:
            self._socket.settimeout(limit)

    def call_all(self, commands: Sequence[Sequence[str | bytes]]) -> list[Any]:
        """Pipeline commands and return their replies. Error replies are returned, not raised.

        Raises ProtocolError, OSError.
        """
        return self._exchange(commands)

    def _exchange(self, commands: Sequence[Sequence[str | bytes]]) -> list[Any]:
        self._socket.sendall(b"".join(map(request, commands)))
        self._pending += len(commands)
        while len(self._unread) < self._pending:
            data = self._receive()
            try:
                self._unread += self._reader.feed(data)
            except ValueError as error:
                raise ProtocolError(str(error)) from None
        replies = self._unread[self._pending - len(commands) : self._pending]
        self._unread, self._pending = self._unread[self._pending :], 0
        return replies

    def _receive(self) -> bytes:
        # A TLS port closes or resets a plain connection at its first request.
        may_need_tls = not (self._has_replied or self.target.tls or self.target.path)
        try:
            data = self._socket.recv(RECEIVE_BYTES)
        except ConnectionResetError:
            if not may_need_tls:
                raise
            data = b""
        if not data:
            hint = " (does this port need TLS?)" if may_need_tls else ""
            raise ConnectionError(f"the server closed the connection{hint}")
        self._has_replied = True
        return data


def request(words: Iterable[str | bytes]) -> bytes:
    return encode([word if isinstance(word, bytes) else bytes_of(word) for word in words])


def connect(target: Target) -> socket.socket:
    """Open a socket to the target, with TLS if it is enabled. Raises OSError."""
    if target.path:
        plain = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        plain.settimeout(target.timeout_seconds)
        try:
            plain.connect(target.path)
        except OSError:
            plain.close()
            raise
    else:
        address = (target.host, target.port)
        plain = socket.create_connection(address, target.timeout_seconds)
    if not target.tls:
        return plain
    try:
        return target.context().wrap_socket(plain, server_hostname=target.tls_name or target.host)
    except OSError:
        plain.close()
        raise
