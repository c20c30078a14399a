"""Gets the function libraries and search indexes for a new shard process from another shard."""

from __future__ import annotations

from typing import Final

from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

ASK_SECONDS_MAX: Final = 5.0
"""How long to wait for a shard's function libraries before asking the next shard."""


async def libraries_beside(supervisor: Supervisor, child: Child) -> list[bytes] | None:
    """Fetch the function libraries from another shard, or return None if none is serving.

    The format is in persistence/rdb/definitions. FUNCTION LOAD and related commands need all
    shards, so the libraries cannot change until `child` is serving.
    """
    for shard in supervisor.shards:
        if shard is child or not shard.ready:
            continue
        (codes,) = await supervisor.ask([shard], {"op": "libraries"}, ASK_SECONDS_MAX)
        if codes is not None:
            return list(codes)
    return None
