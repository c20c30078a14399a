"""Who is signed in: users of the server's ACL, each with a connection that is theirs.

What a visitor sees or does is asked of the server in their name, so that its rules decide. The
dashboard itself decides nothing but which buttons are worth showing.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from dashboard.connection import Connection, Credentials, Refusal, Target, Word

IDLE_SECONDS_MAX: Final = 12 * 3600.0
"""Whoever has asked for nothing for so long is signed out."""
REST_SECONDS: Final = 60.0
"""A connection that is not used for so long is closed."""
VISITORS_MAX: Final = 1000
CHECK_SECONDS: Final = 5.0
"""So often it is seen whether the server would still let a visitor in."""
ATTEMPTS_AT_ONCE: Final = 4
FAILURE_SECONDS: Final = 1.0
"""What a wrong password costs, so that guessing is slow."""
ATTEMPTS_WAITING_MAX: Final = 20
"""Of one origin."""
RIGHTS: Final[dict[str, tuple[Word, ...]]] = {
    "save": ("BGSAVE",),
    "configure": ("CONFIG", "SET", "maxmemory", "0"),
    "kill": ("CLIENT", "KILL", "ID", "1"),
    "move": ("SHARDIS", "MOVE", "0", "0"),
}
"""What the page has buttons for, with a command that shows whether a user may."""


class Visitor:
    """One session of one user."""

    def __init__(self, credentials: Credentials, target: Callable[[], Target]) -> None:
        self.credentials = credentials
        self.csrf = secrets.token_urlsafe(24)
        self.rights: dict[str, bool] = dict.fromkeys(RIGHTS, False)
        self.seen_at = time.monotonic()
        self.used_at = self.seen_at  # the connection was
        self._checked_at = self.seen_at
        self._target = target
        self._connection: Connection | None = None
        self._turn = asyncio.Lock()

    @property
    def rank(self) -> tuple[bool, float]:
        """The lowest one makes room for others: who has not signed in comes back at once."""
        return self.credentials != Credentials(), self.seen_at

    def seen(self) -> None:
        """The page is open."""
        self.seen_at = time.monotonic()

    async def check(self) -> None:
        """See now and then whether these credentials still hold. Raises Refusal, OSError.

        A connection that is open outlives a change of its user's password.
        """
        now = time.monotonic()
        if now - self._checked_at < CHECK_SECONDS:
            return
        self._checked_at = now
        connection = await Connection.open(self._target(), self.credentials)
        try:
            await connection.call("INFO", "server")
        finally:
            connection.close()

    async def run(self, *commands: Sequence[Word]) -> list[Any]:
        """The replies to these commands; errors are among them. Raises Refusal, OSError."""
        self.seen_at = self.used_at = time.monotonic()
        async with self._turn:
            if self._connection is None or self._connection.broken:
                self._connection = await Connection.open(self._target(), self.credentials)
        try:
            return await self._connection.pipeline(commands)
        except ConnectionError:  # the worker has ended since, or the server was restarted
            async with self._turn:
                self._connection = await Connection.open(self._target(), self.credentials)
            return await self._connection.pipeline(commands)

    async def call(self, *words: Word) -> Any:
        """The reply to one command. Raises Refusal, OSError."""
        reply = (await self.run(words))[0]
        if isinstance(reply, Refusal):
            raise reply
        return reply

    def rest(self) -> None:
        """Close the connection; the next command opens another one."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


Found = TypeVar("Found")


class Overrun(Exception):
    """Somebody tries too many passwords at once."""


@dataclass(slots=True)
class Turn:
    """The attempts of one origin, one after the other."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    waiting: int = 0


class Gate:
    """Lets each origin try one password at a time, and wait after a wrong one; others go on."""

    def __init__(self) -> None:
        self._turns: dict[str, Turn] = {}

    async def attempt(self, origin: str, enter: Callable[[], Awaitable[Found]]) -> Found:
        """What `enter` gives. Raises what it raises, and Overrun."""
        turn = self._turns.setdefault(origin, Turn())
        if turn.waiting >= ATTEMPTS_WAITING_MAX:
            raise Overrun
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


class Visitors:
    """All sessions, by the secret in their cookie."""

    def __init__(self, target: Callable[[], Target]) -> None:
        self._target = target
        self._by_secret: dict[str, Visitor] = {}
        self._attempts = asyncio.Semaphore(ATTEMPTS_AT_ONCE)

    def find(self, secret: str) -> Visitor | None:
        """The visitor with this cookie, unless the session is over."""
        visitor = self._by_secret.get(secret)
        if visitor is None or time.monotonic() - visitor.seen_at > IDLE_SECONDS_MAX:
            self.forget(secret)
            return None
        return visitor

    def credentials(self) -> list[Credentials]:
        """Those of everybody who is signed in."""
        return [visitor.credentials for visitor in self._by_secret.values()]

    async def enter(
        self,
        credentials: Credentials,
        ask: Callable[..., Awaitable[Any]] | None = None,
    ) -> tuple[str, Visitor]:
        """Sign in; the secret for the cookie. Raises Refusal, OSError.

        Whoever may not run INFO has nothing to see here. `ask` runs commands for the dashboard:
        with rights of its own, it finds out those of others without leaving a trace in ACL LOG.
        """
        async with self._attempts:
            visitor = Visitor(credentials, self._target)
            try:
                await visitor.call("INFO", "server")
            except Refusal:
                visitor.rest()
                raise
        visitor.rights = await self._rights(visitor, ask)
        visitor.rest()  # a probe of the page never comes again
        while len(self._by_secret) >= VISITORS_MAX:
            self.forget(min(self._by_secret, key=lambda one: self._by_secret[one].rank))
        secret = secrets.token_urlsafe(32)
        self._by_secret[secret] = visitor
        return secret, visitor

    async def _rights(
        self, visitor: Visitor, ask: Callable[..., Awaitable[Any]] | None
    ) -> dict[str, bool]:
        rights = dict.fromkeys(RIGHTS, False)
        for name, words in RIGHTS.items():
            call = "ACL", "DRYRUN", visitor.credentials.name, *words
            for asked in (ask, visitor.call):
                if asked is None:
                    continue
                try:
                    rights[name] = await asked(*call) == b"OK"
                    break
                except (Refusal, OSError):
                    continue
            else:
                break  # nobody may ask: no other answer would come
        return rights

    def forget(self, secret: str) -> None:
        """Sign out."""
        visitor = self._by_secret.pop(secret, None)
        if visitor is not None:
            visitor.rest()

    def sweep(self) -> None:
        """Close what nobody uses; due now and then."""
        now = time.monotonic()
        for secret, visitor in list(self._by_secret.items()):
            if now - visitor.seen_at > IDLE_SECONDS_MAX:
                self.forget(secret)
            elif now - visitor.used_at > REST_SECONDS:
                visitor.rest()
