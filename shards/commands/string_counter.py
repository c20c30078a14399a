"""INCREX: a bounded increment that also sets the TTL, as rate limiters need."""

from __future__ import annotations

from protocol.commands import F, command
from shards.commands.string import UPDATE
from shards.lane.native_only import native_only


@command("INCREX", arity=-2, flags=F.WRITE | F.DENYOOM | F.FAST, keys=UPDATE, group="string")
@native_only
def increx() -> None:
    """Increment a number, with optional bounds on the result and an optional TTL. O(1)

    Propagated as a SET.
    """
