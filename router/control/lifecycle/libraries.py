"""Asks the shards about their function libraries and search index definitions."""

from __future__ import annotations

from typing import Final

from router.common.log import logger
from router.control.supervisor.child import Child
from router.control.supervisor.supervisor import Supervisor

ASK_SECONDS_MAX: Final = 5.0
"""How long to wait for a shard's function libraries before asking the next shard."""


async def libraries_beside(supervisor: Supervisor, child: Child) -> list[bytes] | None:
    """Fetch the function libraries and search index definitions for the starting shard `child`.

    They come from another shard, encoded as in persistence/rdb/definitions. Return None if no other
    shard replies.
    """
    # The result cannot go stale: FUNCTION LOAD and the like cannot run while `child` is down.
    for shard in supervisor.shards:
        if shard is child or not shard.ready:
            continue
        (codes,) = await supervisor.ask([shard], {"op": "libraries"}, ASK_SECONDS_MAX)
        if codes is not None:
            return list(codes)
    return None


async def why_libraries_need_one_shard(supervisor: Supervisor) -> str | None:
    """Return why the only shard must not be split, or None.

    Each shard loads its own instance of a library, so a split would fork the library's variables.
    """
    (names,) = await supervisor.ask(
        supervisor.shards, {"op": "stateful-libraries"}, ASK_SECONDS_MAX
    )
    if names is None:
        return "the shard did not report on its function libraries"
    if names:
        return (
            f"the function library {min(names).decode()} keeps state in its variables, which "
            "shards cannot share"
        )
    return None


async def warn_of_library_state(supervisor: Supervisor, count: int) -> str:
    """Log and return how an operator's change to `count` shards may break a library, or ""."""
    if not len(supervisor.shards) == 1 < count:
        return ""
    if not (reason := await why_libraries_need_one_shard(supervisor)):
        return ""
    logger.warning("Functions may return wrong results with %d shards: %s", count, reason)
    return reason
