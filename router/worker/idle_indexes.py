"""Drops the TEMPORARY search indexes whose idle timeout has passed on every shard.

Shard 0 requests this cleanup periodically while it has an idle index, so a failed drop needs no
retry here.
"""

from __future__ import annotations

import asyncio
import contextlib

from protocol.errors import CommandError
from protocol.replies import elements
from router.worker.host import Host
from router.worker.transactions.async_transaction import EXCLUSIVE, AsyncTransaction
from router.worker.transactions.merge import bulk
from router.worker.transactions.shard_client import ShardLost


class IdleIndexes:
    """Drops idle TEMPORARY indexes.

    It uses an ordinary transaction, which waits for locks and reaches the AOF and replicas.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._task: asyncio.Task[None] | None = None

    def drop_soon(self) -> None:
        """Start dropping the expired TEMPORARY search indexes, in the background.

        Does nothing if a drop is already running, or if clients are paused.
        """
        if (self._task is None or self._task.done()) and not self._host.clients.mode:
            self._task = self._host.spawn(self._drop())
            # Count it as a command in flight, so that pauses and slot migrations wait for it.
            self._host.barriers.add(self._task)
            self._task.add_done_callback(self._host.barriers.discard)

    async def _drop(self) -> None:
        host = self._host
        if await host.clients.slots_released():  # a pause may have begun meanwhile
            return
        shards = range(host.dispatcher.shard_count)
        locks: dict[int, dict[bytes, bool]] = {shard: {} for shard in shards}
        with (
            contextlib.suppress(CommandError, ShardLost),
            AsyncTransaction(host.transactions, locks, EXCLUSIVE) as transaction,
        ):
            replies = await transaction.look([(shard, [b"SHARDIS.FT.IDLE"]) for shard in shards])
            if any(reply.startswith(b"-") for reply in replies):
                return
            idle = set.intersection(*({*map(bulk, elements(one) or ())} for one in replies))
            if drops := [[b"FT.DROPINDEX", name, b"DD"] for name in idle]:
                await transaction.write([(shard, drop) for drop in drops for shard in shards])
