"""A small RESP client for shardctl: one connection, one command at a time, RESP2."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Self

from protocol.client.redaction import login_error, without_user_info
from protocol.client.reply_reader import ReplyReader
from protocol.client.requests import encode
from protocol.settings.words import bytes_of

RECEIVE_BYTES: Final = 64 * 1024
REPLY_BYTES_MAX: Final = 4 << 30
DEPTH_MAX: Final = 32
UNKNOWN_CA_CODES: Final = frozenset({2, 18, 19, 20, 21})
"""OpenSSL's X509_V_ERR values for a missing issuer or a self-signed certificate."""
TIMEOUT_SECONDS: Final = 10.0
"""Longer than INFO waits for a busy server process, so that its partial reply arrives in time."""


class ServerError(Exception):
    """An error reply from the server."""


class ProtocolError(Exception):
    """The peer does not speak RESP, or is not shardis."""


CLIENT_ERRORS: Final = (OSError, ProtocolError, ServerError)


@dataclass(frozen=True, slots=True)
class Target:
    """A server's address, credentials and TLS options."""

    host: str = "127.0.0.1"
    port: int = 6379
    path: str = ""  # a Unix socket to use instead of host and port
    user: str = ""
    password: str = field(default="", repr=False)
    tls: bool = False
    ca_file: str = ""  # empty: use the system's CAs
    certificate_file: str = ""
    key_file: str = ""
    verify: bool = True
    timeout_seconds: float = TIMEOUT_SECONDS
    tls_name: str = ""  # the name expected in the server's certificate; empty: use `host`
    node_id: str = ""  # the ID of the cluster node expected at this address

    def __str__(self) -> str:
        return without_user_info(self.path or f"{self.host}:{self.port}")  # a misplaced URL

    @property
    def login(self) -> list[str]:
        """The arguments of the AUTH command to send, or [] if there are no credentials."""
        user = [self.user] if self.user else []
        return ["AUTH", *user, self.password] if user or self.password else []

    def login_error(self, error: ServerError) -> ServerError:
        """Return the error reply to `login`, in a form that is safe to show."""
        text = login_error(bytes_of(str(error)), bytes_of(self.password))
        return ServerError(text.decode("utf-8", "replace"))

    def context(self) -> ssl.SSLContext:
        """Build the TLS context. Raises OSError if a file cannot be read."""
        context = ssl.create_default_context(cafile=self.ca_file or None)
        # Strict mode, the default in Python 3.13, rejects a CA made by a plain `openssl req -x509`.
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
        """Connect, and authenticate if `target` has credentials. Raises OSError, ServerError.

        Replies are decoded as UTF-8, with U+FFFD for invalid bytes. `exact` preserves those bytes
        with "surrogateescape", so that binary data can be sent back unchanged. Such replies must be
        escaped before printing.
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
        self._pending = 0  # replies due, including for calls that timed out or were interrupted
        self._has_replied = False
        self._socket = connect(target)
        if target.login:
            try:
                (reply,) = self._exchange([target.login])
                if isinstance(reply, ServerError):
                    raise target.login_error(reply)
            except BaseException:
                self.close()
                raise

    def __enter__(self) -> Self:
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

    def refusal(self, *words: str) -> str:
        """Run a command, and return its error message, or "" if it succeeds."""
        (reply,) = self.call_all([words])
        return str(reply) if isinstance(reply, ServerError) else ""

    def optional(self, *words: str) -> Any:
        """Run a command that may be disabled, and return its reply, or None for an error reply."""
        (reply,) = self.call_all([words])
        return None if isinstance(reply, ServerError) else reply

    def scan_pages(self, *options: str) -> Iterator[tuple[str, list[str]]]:
        """SCAN the selected database, and yield each reply's cursor and keys."""
        cursor = None
        while cursor != "0":
            reply = self.call("SCAN", cursor or "0", *options)
            if not isinstance(reply, list) or len(reply) != 2:
                raise ProtocolError("unexpected reply to SCAN")
            cursor, keys = reply
            yield cursor, keys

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


def checked(replies: list[Any], *tolerated: str) -> list[Any]:
    """Return a pipeline's `replies`, or raise the first error among them.

    An error that starts with one of the `tolerated` prefixes is left in the list instead.
    """
    for reply in replies:
        if isinstance(reply, ServerError) and not str(reply).startswith(tolerated):
            raise reply
    return replies


def as_dict(reply: Any, problem: str = "unexpected reply: expected a map") -> dict[str, Any]:
    """Convert a reply of alternating names and values to a dict.

    Raises ProtocolError with the message `problem` if the reply has another shape.
    """
    if not isinstance(reply, list) or len(reply) % 2:
        raise ProtocolError(problem)
    return dict(zip(reply[::2], reply[1::2], strict=True))


def config_of(client: Client, *patterns: str) -> dict[str, str]:
    """Return the CONFIG GET reply as a dict. Raises ServerError, ProtocolError, OSError."""
    return as_dict(client.call("CONFIG", "GET", *patterns), "unexpected reply to CONFIG GET")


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
