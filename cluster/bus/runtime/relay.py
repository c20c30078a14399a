"""Carries pub/sub messages between the router and the bus, one batch at a time."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import Published
from sessions.cluster.messages import MESSAGE_OVERHEAD_BYTES

QUEUE_BYTES_MAX: Final = 128 << 20
"""The size limit of the queue.

Excess messages are dropped, because backpressure would delay pings and cause failovers.
"""
BATCH_BYTES: Final = 1 << 20
BATCH_MESSAGES_MAX: Final = 256
"""Limits a batch, because each message becomes a packet of over 2 KiB for every node."""

logger = logging.getLogger("shardis")


def _size(message: Published) -> int:
    return len(message[0]) + len(message[1]) + MESSAGE_OVERHEAD_BYTES


class Relay:
    def __init__(self, destination: str, send: Callable[[list[Published]], Awaitable[object]]):
        self._destination = destination
        self._send = send
        self._queue: deque[Published] = deque()
        self._bytes = 0
        self._is_dropping = False
        self._task: asyncio.Task[None] | None = None

    def put(self, message: Published) -> None:
        if self._bytes + _size(message) > QUEUE_BYTES_MAX:
            if not self._is_dropping:
                logger.warning("Dropping pub/sub messages for %s: queue full", self._destination)
            self._is_dropping = True
            return
        self._queue.append(message)
        self._bytes += _size(message)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._drain())

    async def _drain(self) -> None:
        while self._queue:
            batch: list[Published] = []
            size = 0
            while self._queue and size < BATCH_BYTES and len(batch) < BATCH_MESSAGES_MAX:
                batch.append(self._queue.popleft())
                size += _size(batch[-1])
            self._bytes -= size
            with contextlib.suppress(ControlClosed, ControlFailure):  # delivery is at most once
                await self._send(batch)
        self._is_dropping = False
