"""Implements MONITOR in one process: records its clients' commands and serves its monitor clients.

A monitor client must see the commands of all processes, so the lines go through the router
(router/control/clients/monitor_stream):

1. A process records commands, and tells the router that it has new lines ("feed-due").
2. The router fetches them in chunks ("feed-take", then "feed-rest").
3. The router merges the lines of all processes, and sends back the result ("feed-show").
4. The process writes the merged lines to its monitor clients.

Clients can produce lines faster than the router merges them, so they wait while it is behind. They
never wait for a monitor client, nor for a router that has stopped fetching.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.control import split_chunks
from actors.ipc.memory_account import MemoryAccount
from actors.ipc.messages import Monitor, ToRouter
from actors.ipc.pressure import PRESSURE, STEP_BYTES, Holder
from sessions.core.admission import end_feed_wait
from sessions.core.push_state import Monitoring
from sessions.stats.feed import Feed, text

if TYPE_CHECKING:
    import asyncio

    from actors.ipc.control import ControlLink
    from sessions.core.dispatcher import Dispatcher
    from sessions.core.session import Session

FEED_BYTES_MIN: Final = 16 << 20
"""Of lines that the router has yet to fetch. With more, the monitor clients are disconnected."""
FETCH_SHARE: Final = 32
"""One fetch takes this fraction of that limit, because the lines are copied often on their way."""
COPIES: Final = 6
"""Of one fetch at a time. A single huge line can exceed a fetch's share, so they may not fit."""
WAIT_SECONDS_MAX: Final = 1.0
"""If the router fetches nothing for so long, clients stop waiting for it."""

logger = logging.getLogger("shardis")


class Monitors:
    """Records one process's commands for MONITOR, and sends output to its monitor clients.

    `feed` buffers the recorded commands. `dispatcher` is None in a process without clients.
    `flush()` sends the clients' queued output.
    """

    def __init__(
        self,
        feed: Feed,
        dispatcher: Dispatcher | None = None,
        flush: Callable[[], None] = lambda: None,
    ) -> None:
        self.feed = feed
        self._account = MemoryAccount(Holder.CLIENTS)
        self.dispatcher = dispatcher
        self.flush = flush
        self.clients: list[Session] = []
        self._untaken: deque[bytes] = deque()  # chunks not yet fetched by the router
        self._unshown: list[bytes] = []  # chunks received so far of an incomplete "feed-show"
        self._feed_bytes_max = feed.bytes_max
        self._held: deque[Session] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._is_router_overdue = False

    def tell_router(self, control: ControlLink[ToRouter]) -> None:
        """Arrange to notify the router over `control` whenever there are new MONITOR lines."""
        self.feed.on_due = lambda: control.notify({"op": "feed-due"})

    def set_on(self, on: bool) -> None:
        """Start or stop recording this process's commands for MONITOR."""
        if self.dispatcher is not None:
            self.dispatcher.set_feed(on)
        self.feed.on = on
        if not on:
            self.feed.discard()
        self._note_fetch()

    def hold(self, session: Session) -> bool:
        """Return whether a client must wait while the feed is behind. If so, resume it later."""
        if self._is_router_overdue:
            return False
        self._held.append(session)
        self._start_timer()
        return True

    def _start_timer(self) -> None:
        if self._timer is None and self._held and self.dispatcher is not None:
            self._timer = self.dispatcher.host.loop.call_later(WAIT_SECONDS_MAX, self._stop_waiting)

    def _stop_waiting(self) -> None:
        self._timer, self._is_router_overdue = None, True
        self._resume()

    def _resume(self) -> None:
        while self._held and (self._is_router_overdue or not self.feed.is_behind):
            end_feed_wait(self._held.popleft())
        self._start_timer()
        self.flush()

    def _note_fetch(self) -> None:
        """Fit the feed to the client budget, and let the clients continue soon."""
        PRESSURE.poll()
        budget = PRESSURE.client_budget or self._feed_bytes_max
        fitting = min(max(budget, FEED_BYTES_MIN), self._feed_bytes_max)
        if fitting > 2 * self.feed.size:  # a lower limit must not cost the lines that it has
            self.feed.bytes_max = fitting
        self._is_router_overdue = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self.dispatcher is None:  # else the lines are reported with the clients' buffers
            self._account.report(self.feed.size, kept=self.feed.size)
        elif self._held:
            self.dispatcher.host.loop.call_soon(self._resume)

    async def begin(self, session: Session, ask: Callable[[], Awaitable[bytes]]) -> bytes:
        """Run a client's MONITOR command, and return the raw reply.

        `ask()` forwards the command to the router, and returns the router's reply.
        """
        if session.monitoring is not None:
            return b""  # as in Redis, a repeated MONITOR gets no reply
        # Register before the router is asked, so that the client misses no line.
        session.monitoring = Monitoring()
        self.clients.append(session)
        reply = await ask()
        if reply.startswith(b"-"):
            session.monitoring = None
        return reply

    def note(self, session: Session, id: int, database: int, args: list[bytes]) -> None:
        """Record a command for MONITOR. `id` is its ID in the command table.

        Most commands are recorded as they are parsed. Call this only for those that are not, such
        as the commands that an EXEC runs.
        """
        if self.feed.on:
            self.feed.note_arguments(id, session.feed_source, database, args)
            self.feed.settle_all()

    def note_exec(
        self, session: Session, commands: list[tuple[int, list[bytes]]], args: list[bytes]
    ) -> None:
        """Record a transaction for MONITOR: first its `commands`, then the EXEC itself.

        Each of `commands` is (command ID, arguments). `args` is the EXEC's own argument list.
        """
        if self.feed.on:
            session.note_exec(commands, args)
            self.feed.settle_all()

    def note_script(self, commands: list[tuple[int, int, list[bytes]]]) -> None:
        """Record a script's calls for MONITOR. Each is (command ID, database, arguments)."""
        for id, database, args in commands:
            self.feed.note_arguments(id, b"lua", database, args)
        if commands:
            self.feed.settle_all()

    def answer(self, message: Monitor) -> Any:
        match message["op"]:
            case "monitored":
                self.set_on(message["on"])
            case "feed-take":
                lines, until_ns, lost = self.feed.take(self.feed.bytes_max // FETCH_SHARE)
                if len(lines) >= 2 * STEP_BYTES and PRESSURE.must_refuse(COPIES * len(lines)):
                    lines, lost = b"", True
                self._note_fetch()
                self._untaken = split_chunks(lines)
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
        return None

    def _current(self) -> list[Session]:
        """Drop clients that have stopped monitoring, and return the rest. O(monitor clients)"""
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
