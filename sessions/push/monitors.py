"""MONITOR in one process: the feed of what its clients run, and those of them that are shown it.

The router puts the feeds of all processes together (router/control/clients/feed.py), by control
messages:

    {"op": "monitored", "on"}     somebody monitors, or nobody does any more
    {"op": "feed-take"}           -> the lines since the last time: sessions.feed.Feed.take; and
                                  how many parts of them are left, if they are long
    {"op": "feed-rest"}           -> the next one
    {"op": "feed-show", "lines"}  those of all processes, in order -> how many clients see them.
                                  With "cut" there is more to come first
    {"op": "feed-lost"}           lines were lost: who monitors is disconnected

and is told {"op": "feed-due"} when there is something to take again.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.control import cut
from sessions.core.push_state import Monitoring
from sessions.stats.feed import Feed, text

if TYPE_CHECKING:
    from actors.ipc.control import ControlLink
    from sessions.core.dispatcher import Dispatcher
    from sessions.core.session import Session

OPERATIONS: Final = frozenset({"monitored", "feed-take", "feed-rest", "feed-show", "feed-lost"})
logger = logging.getLogger("shardis")


class Monitors:
    """`flush` sends what was queued outside a tick; a process without clients has no dispatcher."""

    def __init__(
        self,
        feed: Feed,
        dispatcher: Dispatcher | None = None,
        flush: Callable[[], None] = lambda: None,
    ) -> None:
        self.feed = feed
        self.dispatcher = dispatcher
        self.flush = flush
        self.clients: list[Session] = []
        self._untaken: deque[bytes] = deque()  # parts of lines that the router has not taken yet,
        self._unshown: list[bytes] = []  # or has not sent in full

    def tell_router(self, control: ControlLink) -> None:
        """Let the router know by this link when there are lines."""
        self.feed.on_due = lambda: control.notify({"op": "feed-due"})

    def set_on(self, on: bool) -> None:
        """Note what runs from now on, or no longer."""
        if self.dispatcher is not None:
            self.dispatcher.set_feed(on)
        self.feed.on = on

    async def begin(self, session: Session, asked: Awaitable[bytes]) -> bytes:
        """MONITOR: the raw reply, which is the router's."""
        if session.monitoring is not None:
            return b""  # as in Redis
        # It is one before the router knows: no line can come too early for it.
        session.monitoring = Monitoring()
        self.clients.append(session)
        reply = await asked
        if reply.startswith(b"-"):
            session.monitoring = None
        return reply

    def note(self, session: Session, id: int, database: int, args: list[bytes]) -> None:
        """A command runs that the session did not scan just now."""
        if self.feed.on:
            self.feed.note_arguments(id, session.feed_source, database, args)
            self.feed.settle_all()

    def note_exec(
        self, session: Session, commands: list[tuple[int, list[bytes]]], args: list[bytes]
    ) -> None:
        """An EXEC runs these commands."""
        if self.feed.on:
            session.note_exec(commands, args)
            self.feed.settle_all()

    def note_script(self, commands: list[tuple[int, int, list[bytes]]]) -> None:
        """A script has called these: (id, database, arguments)."""
        for id, database, args in commands:
            self.feed.note_arguments(id, b"lua", database, args)
        if commands:
            self.feed.settle_all()

    def answer(self, message: dict[str, Any]) -> Any:
        """The answer to a message whose "op" is one of OPERATIONS."""
        match message["op"]:
            case "monitored":
                self.set_on(message["on"])
            case "feed-take":
                lines, until_ns, lost = self.feed.take()
                self._untaken = cut(lines)
                return self._untaken.popleft(), until_ns, lost, len(self._untaken)
            case "feed-rest":
                return self._untaken.popleft()
            case "feed-show" if message["cut"]:
                self._unshown.append(message["lines"])
            case "feed-show":
                lines = b"".join([*self._unshown, message["lines"]])
                self._unshown.clear()
                return self._show(lines)
            case "feed-lost":
                for session in self._current():
                    logger.warning(
                        "MONITOR output was dropped for client %s", session.description()
                    )
                    session.abort()
            case operation:
                raise ValueError(f"unknown control operation {operation!r}")
        return None

    def _current(self) -> list[Session]:
        """Those who monitor still. O(those who did)"""
        self.clients = [
            session
            for session in self.clients
            if session.monitoring is not None and not session.closed
        ]
        return list(self.clients)

    def _show(self, lines: bytes) -> int:
        shown: dict[int, bytes] = {}
        for session in self._current() if lines else ():
            assert session.monitoring is not None
            since = session.monitoring.since_ns
            if since not in shown:
                shown[since] = text(lines, since)
            session.show(shown[since])
        self.flush()
        return len(self._current())
