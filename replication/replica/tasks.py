"""Protects async work from cancellation, so that a replica's data is not left half changed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable

from replication.replica.errors import LinkError

logger = logging.getLogger("shardis")


async def uninterrupted[T](work: Awaitable[T]) -> T:
    """Await `work` and return its result. A cancellation is delayed until `work` has finished."""
    task = asyncio.ensure_future(work)
    try:
        await asyncio.wait([task])  # unlike asyncio.shield, this does not log a later failure
    except asyncio.CancelledError:
        await asyncio.wait([task])
        if not task.cancelled() and (error := task.exception()):
            logger.warning("%s", error, exc_info=None if isinstance(error, LinkError) else error)
        raise
    return task.result()
