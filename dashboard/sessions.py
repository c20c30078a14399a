"""Manages dashboard sessions. Each belongs to an ACL user and has its own server connection.

The panels' reads and actions run as that user, so the server's ACLs apply. Signing in requires the
right to run INFO. The dashboard looks up other permissions only to decide which buttons to show,
and to avoid sending reads that would be denied, since denials raise alerts.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dashboard.connection import Connection, Credentials, Refusal, Target, Word
from shardctl.common.escaping import printable

IDLE_SECONDS_MAX: Final = 12 * 3600.0
"""A session expires after this long without a request."""
REST_SECONDS: Final = 60.0
"""A session's connection is closed after being idle for this long."""
SESSIONS_MAX: Final = 1000
CHECK_SECONDS: Final = 5.0
"""Interval between checks that a session's credentials are still valid."""
ATTEMPTS_AT_ONCE: Final = 4
FAILURE_SECONDS: Final = 1.0
"""Delay after a wrong password, to slow down guessing."""
ATTEMPTS_WAITING_MAX: Final = 20
"""The maximum number of queued sign-in attempts per client address."""
RIGHTS: Final[dict[str, tuple[Word, ...]]] = {
    "save": ("BGSAVE",),
    "configure": ("CONFIG", "SET", "maxmemory", "0"),
    "kill": ("CLIENT", "KILL", "ID", "1"),
    "move": ("SHARDIS", "MOVE", "0", "0"),
}
"""The page's actions, each with a command for testing the user's permission with ACL DRYRUN."""

Ask = Callable[[Sequence[Sequence[Word]]], Awaitable[list[Any]]]
"""Pipelines commands, like `Connection.pipeline`."""


class Session:
    """A signed-in browser's credentials, CSRF token, permissions and connection to the server."""

    def __init__(self, credentials: Credentials, target: Callable[[], Target]) -> None:
        self.credentials = credentials
        self.csrf = secrets.token_urlsafe(24)
        self._ask: Ask | None = None  # a connection that may run ACL DRYRUN
        self.seen_at = time.monotonic()
        self.used_at = self.seen_at  # when the connection was last used
        self._checked_at = self.seen_at
        self._target = target
        self._connection: Connection | None = None
        self._turn = asyncio.Lock()

    @property
    def rank(self) -> tuple[bool, float]:
        """The sort key for evicting sessions: the lowest is evicted first.

        Anonymous sessions go first, because a browser gets a new one without a login. Next come the
        least recently seen.
        """
        return self.credentials != Credentials(), self.seen_at

    def seen(self) -> None:
        """Record that the page is still open."""
        self.seen_at = time.monotonic()

    async def check(self) -> None:
        """Check that this session's user can still log in and run INFO.

        Raises Refusal if not, and OSError if the server is unreachable. Within CHECK_SECONDS of the
        last check, this does nothing.
        """
        now = time.monotonic()
        if now - self._checked_at < CHECK_SECONDS:
            return
        self._checked_at = now
        # Use a new connection, because an open one would survive a password change.
        connection = await Connection.open(self._target(), self.credentials)
        try:
            await connection.call("INFO", "server")
        finally:
            connection.close()

    async def run(self, *commands: Sequence[Word]) -> list[Any]:
        """Pipeline commands as this session's user, and return their replies.

        A command's error is returned as a Refusal, not raised. If the connection breaks, the
        pipeline is sent once more. Raises Refusal if the login fails, and OSError if the server is
        unreachable.
        """
        self.seen_at = self.used_at = time.monotonic()
        async with self._turn:
            if self._connection is None or self._connection.broken:
                self._connection = await Connection.open(self._target(), self.credentials)
        try:
            return await self._connection.pipeline(commands)
        except ConnectionError:  # the worker or the server has restarted
            async with self._turn:
                self._connection = await Connection.open(self._target(), self.credentials)
            return await self._connection.pipeline(commands)

    async def call(self, *words: Word) -> Any:
        """Run one command and return its reply. Raises Refusal, OSError."""
        return _checked((await self.run(words))[0])

    async def rights(self, own: Ask) -> dict[str, bool]:
        """Look up which of the page's actions this user may take now.

        `own` is the dashboard's connection. The user's comes second, because a denied ACL DRYRUN
        shows up in ACL LOG.
        """
        askers: tuple[Ask, Ask] = own, lambda commands: self.run(*commands)
        for ask in askers:
            self._ask = ask
            if (await self._verdicts([("INFO",)]))[0] is not None:
                verdicts = await self._verdicts(list(RIGHTS.values()))
                return {name: one == b"OK" for name, one in zip(RIGHTS, verdicts, strict=True)}
        self._ask = None
        return dict.fromkeys(RIGHTS, False)

    async def _verdicts(self, commands: Sequence[Sequence[Word]]) -> list[bytes | None]:
        """Return ACL DRYRUN's reply for each command, or None where it gives none."""
        replies: list[Any] = [None] * len(commands)
        if self._ask is not None:
            with contextlib.suppress(Refusal, OSError):
                prefix = "ACL", "DRYRUN", self.credentials.name
                replies = await self._ask([(*prefix, *words) for words in commands])
        if any(isinstance(one, Refusal) and one.is_forbidden for one in replies):
            self._ask = None
        return [one if isinstance(one, bytes) else None for one in replies]

    async def read_all(self, *commands: Sequence[Word]) -> list[Any]:
        """Like `run`, but a command that the server would deny is refused without being sent."""
        verdicts = await self._verdicts(commands)
        denials = [None if one in (None, b"OK") else one for one in verdicts]
        permitted = [words for words, denial in zip(commands, denials, strict=True) if not denial]
        replies = iter(await self.run(*permitted))
        return [Refusal(f"NOPERM {printable(one)}") if one else next(replies) for one in denials]

    async def read(self, *words: Word) -> Any:
        """Run one command as `read_all` does, and return its reply. Raises Refusal, OSError."""
        return _checked((await self.read_all(words))[0])

    def rest(self) -> None:
        """Close the connection; the next command opens another one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _checked(reply: Any) -> Any:
    if isinstance(reply, Refusal):
        raise reply
    return reply


class TooManyAttempts(Exception):
    """Too many sign-in attempts from one client address are queued."""


@dataclass(slots=True)
class Turn:
    """The lock that makes sign-in attempts from one client address run one at a time.

    `waiting` counts the attempts that hold the lock or are waiting for it.
    """

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0


class Gate:
    """Throttles sign-ins per client address.

    Each address gets one attempt at a time, and a delay after a wrong password.
    """

    def __init__(self) -> None:
        self._turns: dict[str, Turn] = {}

    async def attempt[Found](self, origin: str, enter: Callable[[], Awaitable[Found]]) -> Found:
        """Run the sign-in function `enter` and return its result.

        First wait for earlier attempts from the client address `origin` to finish. Raises
        TooManyAttempts if too many of them are queued.
        """
        turn = self._turns.setdefault(origin, Turn())
        if turn.waiting >= ATTEMPTS_WAITING_MAX:
            raise TooManyAttempts
        turn.waiting += 1
        try:
            async with turn.lock:
                try:
                    return await enter()
                except Refusal as refusal:
                    if str(refusal).startswith("WRONGPASS"):
                        await asyncio.sleep(FAILURE_SECONDS)
                    raise
        finally:
            turn.waiting -= 1
            if not turn.waiting:
                del self._turns[origin]


class Sessions:
    """All dashboard sessions, keyed by the secret in their cookie."""

    def __init__(self, target: Callable[[], Target]) -> None:
        self._target = target
        self._by_secret: dict[str, Session] = {}
        self._attempts = asyncio.Semaphore(ATTEMPTS_AT_ONCE)

    def find(self, secret: str) -> Session | None:
        """Return the session with this cookie secret, or None if it is unknown or has expired."""
        session = self._by_secret.get(secret)
        if session is None or time.monotonic() - session.seen_at > IDLE_SECONDS_MAX:
            self.forget(secret)
            return None
        return session

    def credentials(self) -> list[Credentials]:
        """Return the credentials of all sessions."""
        return [session.credentials for session in self._by_secret.values()]

    async def enter(self, credentials: Credentials) -> tuple[str, Session]:
        """Sign in, and return the cookie secret and the new session. Raises Refusal, OSError.

        The user must be allowed to run INFO.
        """
        async with self._attempts:
            session = Session(credentials, self._target)
            try:
                await session.call("INFO", "server")
            except Refusal as refusal:
                session.rest()
                if not refusal.is_busy:
                    raise
        # Close the connection: a health check that fetches the page never uses its session again.
        session.rest()
        while len(self._by_secret) >= SESSIONS_MAX:
            self.forget(min(self._by_secret, key=lambda one: self._by_secret[one].rank))
        secret = secrets.token_urlsafe(32)
        self._by_secret[secret] = session
        return secret, session

    def forget(self, secret: str) -> None:
        """End the session with this cookie secret, if there is one, and close its connection."""
        session = self._by_secret.pop(secret, None)
        if session is not None:
            session.rest()

    def sweep(self) -> None:
        """Remove expired sessions and close idle connections. Call periodically."""
        now = time.monotonic()
        for secret, session in list(self._by_secret.items()):
            if now - session.seen_at > IDLE_SECONDS_MAX:
                self.forget(secret)
            elif now - session.used_at > REST_SECONDS:
                session.rest()
