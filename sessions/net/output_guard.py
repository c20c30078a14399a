"""Disconnects clients that do not read their output, before it exhausts the server's memory.

By default nothing else limits the output of a MONITOR or a pipeline, and the OOM killer would take
a whole process instead of one connection.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from actors.system.container import (
    RESERVE_BYTES_MIN,
    free_memory_bytes,
    memory_bytes,
    reserved_memory,
)

if TYPE_CHECKING:
    from sessions.core.session import Session

UNSENT_BYTES_MIN: Final = 256 << 10
"""A client with less unsent output is never disconnected."""
STALL_SECONDS: Final = 5.0
"""The socket's buffers can hide a steady reader's progress for this long."""
FREE_SHARE_MIN: Final = 0.1
"""Memory is short if less than this share is free, and also less than the unread output."""
LOOKAHEAD_CHECKS: Final = 3
LOOKAHEAD_SHARE_MAX: Final = 0.15
"""Growing pushes need room for that many further checks, up to this share of the memory.

Replies do not: a large pipeline outgrows even a healthy reader, but then ends.
"""

logger = logging.getLogger("shardis")


class OutputGuard:
    def __init__(self) -> None:
        self._unsent: Mapping[Session, int] = {}
        self._stalled_at: dict[Session, float] = {}

    @property
    def is_watching(self) -> bool:
        return bool(self._unsent)

    def check(self, unsent: Mapping[Session, int], now: float) -> None:
        """If memory is short, evict the largest clients whose output has not shrunk.

        Unless the total is growing, they first get STALL_SECONDS to read. Call this several times
        a second, with each slow reader's unsent bytes.
        """
        before, self._unsent = self._unsent, unsent
        stalled = [one for one in unsent if one in before and unsent[one] >= before[one]]
        self._stalled_at = {one: self._stalled_at.get(one, now) for one in stalled}
        if sum(unsent.values()) <= sum(before.values()):
            stalled = [one for one in stalled if now - self._stalled_at[one] >= STALL_SECONDS]
        held = sum(unsent[one] for one in stalled)
        if held < RESERVE_BYTES_MIN or held < reserved_memory():  # the latter reads files
            return
        limit, free = memory_bytes(), free_memory_bytes()
        endless = [
            one for one in stalled if not (one.monitoring is None and one.subscribed is None)
        ]
        growth = LOOKAHEAD_CHECKS * sum(unsent[one] - before[one] for one in endless)
        needed = min(held, limit * FREE_SHARE_MIN) + min(growth, limit * LOOKAHEAD_SHARE_MAX)
        for session in sorted(stalled, key=unsent.__getitem__, reverse=True):
            # A MONITOR's output has no end, and its feed takes memory in every process too.
            if free >= needed and (session.monitoring is None or free >= unsent[session]):
                continue
            logger.warning(
                "Only %d of %d MB of memory are free, and client %d has %d MB of unread output",
                *(max(free, 0) >> 20, limit >> 20, session.id, unsent[session] >> 20),
            )
            session.evict()
            free += unsent[session]
