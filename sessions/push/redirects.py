"""Carries the invalidations of CLIENT TRACKING REDIRECT to a client of another process.

Suppose that client A redirects its invalidations to client B, which another process serves:

1. A's process asks the router where B is (router/control/clients/redirections.py).
2. B's process listens on a Unix socket, and the router returns the socket's path.
3. A's process connects, and sends the invalidations there without involving the router.

All of a process's clients share its connection to another process.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, Literal, NotRequired
from weakref import WeakSet

from actors.ipc.control import ControlLink
from actors.ipc.messages import Op
from protocol.knobs import knob

BATCH_BYTES_MAX: Final = knob("redirect-batch-bytes", 256 << 10, lowest=64)
# Beyond this backlog to one process, invalidations are dropped, and the affected clients are later
# told to flush their caches.
UNDELIVERED_BYTES_MAX: Final = 64 << 20
WAIT_SECONDS_MAX: Final = 1.0  # a timeout, because the other process may be stopped
ENTRY_BYTES: Final = 32  # the estimated size of an entry, excluding its payload

Entry = tuple[int, int, bytes | None]
"""(target client ID, tracking client ID, payload). A payload of None invalidates all keys."""

logger = logging.getLogger("shardis")


class Redirection(Op[Literal["redirected", "drain"]]):
    entries: NotRequired[list[Entry]]  # with "redirected"


class RedirectListener:
    """Receives the invalidations that other processes redirect to this process's clients.

    `deliver` sends a batch of invalidations to their target clients. It returns the IDs of the
    clients whose CLIENT TRACKING REDIRECT target has disconnected.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, deliver: Callable[[list[Entry]], list[int]]
    ) -> None:
        self._loop = loop
        self._deliver = deliver
        self._server: asyncio.AbstractServer | None = None
        self._opening = asyncio.Lock()
        self._links: WeakSet[ControlLink[Redirection]] = WeakSet()

    async def listen(self, directory: str) -> str:
        """Listen on a Unix socket in `directory`, and return the socket's path.

        A repeated call reuses the socket, or recreates it if its file has been deleted.
        """
        path = f"{directory}/r.{os.getpid()}"
        async with self._opening:
            if self._server is None or not os.access(path, os.F_OK):
                if self._server is not None:
                    self._server.close()  # its connections stay open
                    self._server = None
                self._server = await self._loop.create_unix_server(
                    self._new_link, path, backlog=socket.SOMAXCONN
                )
        return path

    async def drain(self) -> None:
        """Wait until other processes have delivered the invalidations for all writes so far.

        These are the CLIENT TRACKING REDIRECT messages for this process's clients. Every process
        that is connected to this listener is asked to flush them.
        """
        requests = [link.start_request({"op": "drain"}) for link in self._links if not link.closed]
        await asyncio.gather(*requests, return_exceptions=True)

    def _new_link(self) -> ControlLink[Redirection]:
        link: ControlLink[Redirection] = ControlLink(self._receive)
        self._links.add(link)
        return link

    def _receive(self, message: Redirection) -> list[int]:
        return self._deliver(message["entries"])


class RedirectLink:
    """Sends invalidations to another process, which serves a CLIENT TRACKING REDIRECT target.

    `on_broken` is called with the IDs of the clients whose target has disconnected.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        link: ControlLink[Redirection],
        on_broken: Callable[[list[int]], None],
    ) -> None:
        self.link = link
        self.in_flight: set[asyncio.Future[Any]] = set()
        self._loop = loop
        self._on_broken = on_broken
        self._entries: list[Entry] = []
        self._size = 0  # bytes in `_entries`
        self._undelivered = 0  # bytes in flight
        self._dropped: set[tuple[int, int]] = set()  # (target, origin) of dropped entries
        self._is_batching = False

    def add(self, target: int, origin: int, payload: bytes) -> bool:
        """Queue an invalidation for client `target`, redirected from the tracking client `origin`.

        Return False if the connection to the target's process is closed.
        """
        if self.link.closed:
            return False
        if self._size + len(payload) > BATCH_BYTES_MAX:
            self.flush()
        if self._undelivered > UNDELIVERED_BYTES_MAX:
            self._dropped.add((target, origin))
            return True
        self._entries.append((target, origin, payload))
        self._size += len(payload) + ENTRY_BYTES
        # Send the first invalidation of an event loop iteration at once, and batch the rest.
        if not self._is_batching:
            self._is_batching = True
            self._loop.call_soon(self._end_batching)
            self.flush()
        return True

    def _end_batching(self) -> None:
        self._is_batching = False
        self.flush()

    def flush(self) -> None:
        """Send the queued invalidations."""
        if not self._entries:
            return
        entries, size = self._entries, self._size
        self._entries, self._size = [], 0
        self._undelivered += size
        request = self.link.start_request({"op": "redirected", "entries": entries})
        self.in_flight.add(request)
        origins = {origin for _, origin, _ in entries}
        request.add_done_callback(partial(self._delivered, origins, size))

    def _delivered(self, origins: set[int], size: int, request: asyncio.Future[Any]) -> None:
        self.in_flight.discard(request)
        self._undelivered -= size
        has_failed = request.cancelled() or request.exception() is not None
        if broken := sorted(origins) if has_failed else request.result():
            self._on_broken(broken)
        if self._dropped and self._undelivered <= UNDELIVERED_BYTES_MAX:
            self._entries += [(target, origin, None) for target, origin in self._dropped]
            self._dropped.clear()
            self.flush()


class RedirectLinks:
    """Connections that carry invalidations to other processes, for CLIENT TRACKING REDIRECT.

    They are needed when a client of this process redirects to a client of another one.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        on_broken: Callable[[list[int]], None],
        hear_shards: Callable[[], Awaitable[None]],
    ) -> None:
        self._loop = loop
        self._hear_shards = hear_shards
        self._on_broken = on_broken
        self._links: dict[str, RedirectLink] = {}  # by path
        self._connecting = asyncio.Lock()

    async def connect(self, path: str) -> RedirectLink | None:
        """Return a link to the process listening at `path`, or None if it is unreachable."""
        async with self._connecting:
            self._links = {at: one for at, one in self._links.items() if not one.link.closed}
            if path not in self._links:
                try:
                    async with asyncio.timeout(WAIT_SECONDS_MAX):
                        _, link = await self._loop.create_unix_connection(
                            lambda: ControlLink[Redirection](self._drain), path
                        )
                except OSError as error:
                    logger.warning("Cannot redirect invalidations to %s: %r", path, error)
                    return None
                self._links[path] = RedirectLink(self._loop, link, self._on_broken)
            return self._links[path]

    async def _drain(self, message: Redirection) -> None:
        """Handle a request from `RedirectListener.drain` by sending all pending invalidations.

        The reply to that request goes over the same connection as the invalidations, so it arrives
        after them.
        """
        await self._hear_shards()
        for link in self._links.values():
            link.flush()

    async def settle(self) -> None:
        """Send all queued invalidations, and wait until each is delivered or known to have failed.

        Delivery fails if the REDIRECT client has disconnected, for example. Give up after
        WAIT_SECONDS_MAX.
        """
        for link in self._links.values():
            link.flush()
        if in_flight := [request for link in self._links.values() for request in link.in_flight]:
            await asyncio.wait(in_flight, timeout=WAIT_SECONDS_MAX)
