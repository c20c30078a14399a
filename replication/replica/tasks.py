"""Protects async work from cancellation, so that a replica's data is not left half changed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable


async def uninterrupted[T](work: Awaitable[T]) -> T:
    """Await `work` and return its result. A cancellation is delayed until `work` has finished."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise
