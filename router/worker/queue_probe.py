"""Samples how long commands queue for a shard, so that the hot path need not time each one."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import Final

from router.worker.transactions.shard_client import ShardClient

PROBE: Final = [b"SHARDIS.NOOP"]
WINDOW_SECONDS: Final = 10
WAIT_SECONDS_MAX: Final = 0.1
"""How long INFO waits for the probes, as a shard may be busy. Slower probes stay in flight."""


class QueueProbe:
    """Measures shard queueing delay by sending no-ops along the same path as clients' commands.

    At most one no-op per shard is in flight.
    """

    def __init__(self, shard_client: ShardClient) -> None:
        self._shard_client = shard_client
        self._in_flight: dict[int, float] = {}  # by shard: when its probe was sent
        self._longest: dict[int, float] = {}  # by the second in which probes returned

    async def longest_wait(self) -> float:
        """Send a no-op to each shard, and return the longest recent round trip in seconds.

        This covers the last WINDOW_SECONDS. A no-op that is still in flight counts with the time
        that it has waited so far.
        """
        dispatcher = self._shard_client.dispatcher
        replies = [
            self._send(shard)
            for shard in range(dispatcher.shard_count)
            if dispatcher.is_up(shard) and shard not in self._in_flight
        ]
        if replies:
            await asyncio.wait(replies, timeout=WAIT_SECONDS_MAX)
        now = time.monotonic()
        self._longest = {
            second: wait for second, wait in self._longest.items() if now - second <= WINDOW_SECONDS
        }
        unfinished = (now - sent for sent in self._in_flight.values())
        return max([*self._longest.values(), *unfinished], default=0.0)

    def _send(self, shard: int) -> asyncio.Future[bytes]:
        reply = self._shard_client.call(shard, PROBE)
        self._in_flight[shard] = time.monotonic()
        reply.add_done_callback(partial(self._record, shard))
        return reply

    def _record(self, shard: int, _reply: asyncio.Future[bytes]) -> None:
        now = time.monotonic()
        wait = now - self._in_flight.pop(shard)
        self._longest[int(now)] = max(wait, self._longest.get(int(now), 0.0))
