"""A pipelining RESP2 client for asyncio. Replies are bytes, integers and lists."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from protocol.client.redaction import login_error
from protocol.client.reply_reader import ReplyReader
from protocol.client.requests import encode
from protocol.introspection.polling import DASHBOARD_CLIENT_NAME, poll_name
from protocol.settings.words import bytes_of
from sessions.net.tls_context import TlsError, client_context
from shardctl.common.escaping import printable
from shardctl.common.replication import STUCK
from shardctl.diagnosis.checks.serving import BUSY

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

MEASURING: Final = ([b"SHARDIS", b"MOVE"], [b"SHARDIS", b"SLOT-MEMORY"])
MEASURING_SECONDS: Final = 300.0
"""The timeout for the commands that visit every key."""
TIMEOUT_SECONDS: Final = 10.0
"""The timeout for connecting and for replies. Must exceed INFO's wait for a busy process."""
REPLY_BYTES_MAX: Final = 64 << 20
RECEIVE_BYTES: Final = 64 * 1024
DEPTH_MAX: Final = 8
EVERYWHERE: Final = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::*": "::1", "::": "::1"}

Word = bytes | str | int


class Refusal(Exception):
    """An error reply from the server."""

    reply = b""  # the text as it was received, before escaping

    @property
    def is_denial(self) -> bool:
        """Whether this is an authentication or permission error."""
        return self.is_auth_error or str(self).startswith("NOPERM")

    @property
    def is_forbidden(self) -> bool:
        """Whether the command is denied or renamed, which says nothing of the server's health."""
        return self.is_denial or str(self).startswith("ERR unknown")

    @property
    def is_busy(self) -> bool:
        """Whether a script blocks the server. The ACL has then allowed the command."""
        return str(self).startswith(BUSY)

    @property
    def is_auth_error(self) -> bool:
        """Whether this is an authentication error."""
        return str(self).startswith(("NOAUTH", "WRONGPASS"))


@dataclass(frozen=True, slots=True)
class Credentials:
    """An ACL username and password. If both are empty, the connection does not authenticate."""

    user: str = ""
    password: str = field(default="", repr=False)

    @property
    def name(self) -> str:
        return self.user or "default"

    @property
    def words(self) -> tuple[Word, ...]:
        """The AUTH arguments for HELLO, or () if the username and password are both empty."""
        if not self.user and not self.password:
            return ()
        return "AUTH", bytes_of(self.name), bytes_of(self.password)


@dataclass(frozen=True, slots=True)
class Polls:
    """Counts the commands that the dashboard sends to poll the server, by command name.

    The list of busiest commands subtracts these calls, so that it shows only the clients' load.
    """

    # Both use the command names of INFO commandstats.
    sent: Counter[str] = field(default_factory=Counter)  # counted just before sending
    finished: Counter[str] = field(default_factory=Counter)  # counted on completion or failure


@dataclass(frozen=True, slots=True)
class Target:
    """The address at which the dashboard reaches the local server, and the TLS settings to use."""

    host: str = "127.0.0.1"
    port: int = 6379
    path: str = ""  # a Unix socket to use instead of host and port
    context: ssl.SSLContext | None = None
    polls: Polls = field(default_factory=Polls, compare=False)

    @classmethod
    def of(cls, values: ConfigValues) -> Target:
        """Create a Target from the server's config directives.

        The plain TCP port is preferred, then the Unix socket, then the TLS port. Raises OSError if
        a certificate is unreadable, or if the server listens nowhere.
        """
        host = _first_host(values["bind"])
        if host and values["port"]:
            return cls(host, values["port"])
        if values["unixsocket"]:
            return cls(path=values["unixsocket"])
        if not host:
            raise ConnectionRefusedError("the server listens on no address")
        # With tls-auth-clients-user, a certificate logs in. See admission.py for when it is needed.
        if values["tls-auth-clients"] == "yes":
            try:
                context = client_context(values)
            except TlsError as error:
                raise OSError(str(error)) from None
        else:
            context = ssl.create_default_context()
        # Skip verification: the server is local, and its certificate may not cover this address.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return cls(host, values["tls-port"], context=context)


class Connection:
    """A connection to the server. Concurrent calls are serialized."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, polls: Polls
    ) -> None:
        self._polls = polls
        self._reader = reader
        self._writer = writer
        self._parser = ReplyReader(bytes, _refusal, REPLY_BYTES_MAX, DEPTH_MAX)
        self._turn = asyncio.Lock()
        self.broken = False  # True once closed, or out of sync after a failed call

    @classmethod
    async def open(cls, target: Target, credentials: Credentials) -> Connection:
        """Connect and authenticate. Raises OSError, Refusal."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            if target.path:
                streams = await asyncio.open_unix_connection(target.path)
            else:
                streams = await asyncio.open_connection(
                    target.host, target.port, ssl=target.context
                )
        connection = cls(*streams, target.polls)
        try:
            # Every user may run HELLO, even before authenticating.
            await connection.call(
                "HELLO", "2", *credentials.words, "SETNAME", DASHBOARD_CLIENT_NAME
            )
        except Refusal as refusal:
            connection.close()
            raise _refusal(login_error(refusal.reply, bytes_of(credentials.password))) from None
        except BaseException:
            connection.close()
            raise
        return connection

    def close(self) -> None:
        self.broken = True
        self._writer.close()

    async def call(self, *words: Word) -> Any:
        """Run one command and return its reply. Raises Refusal, OSError."""
        reply = (await self.pipeline([words]))[0]
        if isinstance(reply, Refusal):
            raise reply
        return reply

    async def pipeline(self, commands: Sequence[Sequence[Word]]) -> list[Any]:
        """Send commands as one pipeline and return their replies. Raises OSError.

        An error reply is returned as a Refusal, not raised.
        """
        async with self._turn:
            if self.broken:
                raise ConnectionError("the connection is closed")
            requests = [[_bytes(word) for word in words] for words in commands]
            polls = [name for args in requests if (name := poll_name(args))]
            self._polls.sent.update(polls)
            is_slow = any(args[:2] in MEASURING for args in requests)
            try:
                async with asyncio.timeout(MEASURING_SECONDS if is_slow else TIMEOUT_SECONDS):
                    self._writer.write(b"".join(map(encode, requests)))
                    await self._writer.drain()
                    return await self._replies(len(commands))
            except BaseException as error:
                self.close()
                if isinstance(error, (EOFError, ValueError)):
                    raise ConnectionError("the server closed the connection") from None
                raise
            finally:
                self._polls.finished.update(polls)

    async def _replies(self, count: int) -> list[Any]:
        replies: list[Any] = []
        while len(replies) < count:
            if not (data := await self._reader.read(RECEIVE_BYTES)):
                raise EOFError
            replies += self._parser.feed(data)
        return replies


def _first_host(bind: str) -> str:
    """Return the first `bind` address that this machine has, or "". The server skips the others."""
    for word in bind.split():
        host = word.removeprefix("-")
        host = EVERYWHERE.get(host, host)
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with contextlib.suppress(OSError), socket.socket(family) as probe:
            probe.bind((host, 0))
            return host
    return ""


def _refusal(text: bytes) -> Refusal:
    if text.startswith(STUCK.encode()):
        raise ConnectionRefusedError(printable(text))  # treat a stuck server as down
    refusal = Refusal(printable(text))
    refusal.reply = text
    return refusal


def _bytes(word: Word) -> bytes:
    return word if isinstance(word, bytes) else bytes_of(str(word))
