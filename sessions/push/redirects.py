"""Batches the invalidations that CLIENT TRACKING REDIRECT sends to other processes.

The first one of a loop iteration leaves at once. The rest follow in one control message per
target process; see router/control/clients/redirections.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

BATCH_BYTES_MAX: Final = 256 << 10
SETTLE_SECONDS_MAX: Final = 1.0  # the target's process may be stopped
ENTRY_BYTES: Final = 32  # in addition to the payload


class RedirectBatches:
    """`send` starts a request to the router, which answers once the batch is delivered."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        send: Callable[[dict[str, Any]], asyncio.Future[Any]],
    ) -> None:
        self.loop = loop
        self.send = send
        self.in_flight: set[asyncio.Future[Any]] = set()
        self.entries: dict[tuple[str, int], list[tuple[int, int, bytes]]] = {}  # by process
        self.size = 0
        self.is_batching = False

    def add(self, process: tuple[str, int], target: int, origin: int, payload: bytes) -> bool:
        """Queue an invalidation. Always True: the router reports later if the target has gone."""
        if self.size + len(payload) > BATCH_BYTES_MAX:
            self.flush()
        self.entries.setdefault(process, []).append((target, origin, payload))
        self.size += len(payload) + ENTRY_BYTES
        if not self.is_batching:
            self.is_batching = True
            self.loop.call_soon(self._end_batching)
            self.flush()
        return True

    def _end_batching(self) -> None:
        self.is_batching = False
        self.flush()

    def flush(self) -> None:
        batches, self.entries, self.size = self.entries, {}, 0
        for process, entries in batches.items():
            request = self.send({"op": "redirect", "process": process, "entries": entries})
            self.in_flight.add(request)
            request.add_done_callback(self._delivered)

    def _delivered(self, request: asyncio.Future[Any]) -> None:
        self.in_flight.discard(request)
        if not request.cancelled():
            request.exception()  # the router has gone, which ends this process too

    async def settle(self) -> None:
        """Wait until every invalidation so far is delivered, or its target is reported gone."""
        self.flush()
        if self.in_flight:
            await asyncio.wait(self.in_flight, timeout=SETTLE_SECONDS_MAX)
