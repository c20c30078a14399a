"""Makes the caller of a synchronous flush wait while the shards free memory in the background.

A client that fills and flushes in a loop could otherwise outrun the freeing.
"""

from __future__ import annotations

import asyncio
from typing import Final

from protocol.commands import Command
from router.worker.transactions.merge import integer, items
from router.worker.transactions.scope import Shards

POLL_SECONDS: Final = 0.005


def is_synchronous_flush(shards: Shards, command: Command, args: list[bytes]) -> bool:
    if command.name not in ("FLUSHALL", "FLUSHDB"):
        return False
    if len(args) > 1:
        return args[1].upper() == b"SYNC"
    return not shards.settings.get("lazyfree-lazy-user-flush")


async def until_freed(shards: Shards) -> None:
    """Wait until each shard has freed what is now queued for that, or has become unavailable."""
    for shard in range(shards.count):
        goal = None
        while not shards.session.closed and shard < len(shards.shard_client.epochs):
            reply = await shards.shard_client.call(shard, [b"SHARDIS.FREED"])
            if not reply.startswith(b"*"):
                break
            freed, pending = map(integer, items(reply))
            goal = goal or freed + pending
            if not pending or freed >= goal:
                break
            await asyncio.sleep(POLL_SECONDS)
