"""Function libraries and search indexes for a new shard process: all shards have the same."""

from __future__ import annotations

from typing import Final

from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

ASK_SECONDS_MAX: Final = 5.0
"""How long a shard may take to say what it has; the next one is asked then."""


async def libraries_beside(supervisor: Supervisor, child: Child) -> list[bytes] | None:
    """What the others have (persistence/rdb/definitions); None: none of them serves.

    FUNCTION LOAD and its like need all shards, so nothing changes until `child` serves.
    """
    for shard in supervisor.shards:
        if shard is child or not shard.ready:
            continue
        (codes,) = await supervisor.ask([shard], {"op": "libraries"}, ASK_SECONDS_MAX)
        if codes is not None:
            return list(codes)
    return None
