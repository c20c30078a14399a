"""Wakes clients blocked in XREADGROUP CLAIM once a pending entry has been idle long enough."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from shards.views.stream_search import has_idle

if TYPE_CHECKING:
    from shards.lane.context import Context

ENTRIES_PER_TICK: Final = 20_000
"""The average number of a group's pending entries to scan per cron tick.

A group with more pending entries is checked less often.
"""


@dataclass(slots=True)
class ClaimWait:
    idle_ms: int  # the lowest min-idle-time among the blocked clients
    ticks_to_skip: int = 0


def watch(ctx: Context, key: bytes, group: bytes, idle_ms: int) -> None:
    """Record that a client may block in XREADGROUP CLAIM on this stream and group. O(1)

    `wake_claimers` retries the group's blocked clients once a pending entry has been idle for
    `idle_ms`.
    """
    if ctx.serving is not None:
        wait = ctx.serving.claim_waits.setdefault((ctx.database, key, group), ClaimWait(idle_ms))
        wait.idle_ms = min(wait.idle_ms, idle_ms)


def wake_claimers(ctx: Context, now_ms: int) -> None:
    """Wake the clients blocked in XREADGROUP CLAIM if a pending entry has been idle long enough.

    Call this on every cron tick.
    """
    waits = ctx.serving.claim_waits
    for (database, key, group), wait in list(waits.items()):
        if not ctx.serving.is_awaited(database, key):
            del waits[database, key, group]
        elif wait.ticks_to_skip:
            wait.ticks_to_skip -= 1
        else:
            found, visited = has_idle(ctx.keyspace, database, key, group, now_ms - wait.idle_ms)
            wait.ticks_to_skip = visited // ENTRIES_PER_TICK
            if found:
                del waits[database, key, group]  # a client that stays blocked calls `watch` again
                ctx.serving.retry_group_readers(database, key)
