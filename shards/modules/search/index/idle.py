"""Tracks how long a shard's TEMPORARY search indexes have been unused.

A worker drops the indexes that have been idle for too long; see router/worker/idle_indexes.py.
"""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shards.modules.search.index.index import Index


class IdleTimes:
    """Tracks how long each TEMPORARY index has been unused.

    Using an index only sets `Index.was_used`, and the next call of `expired` restarts its timer. An
    index may therefore expire late, but never early.
    """

    def __init__(self) -> None:
        self._deadlines: dict[Index, float] = {}

    def __bool__(self) -> bool:
        return bool(self._deadlines)

    def add(self, index: Index) -> None:
        """Start or restart the idle timeout of a TEMPORARY index. Ignore other indexes."""
        if (seconds := index.definition.idle_seconds_max) is not None:
            self._deadlines[index] = monotonic() + seconds
            index.was_used = False

    def discard(self, index: Index) -> None:
        self._deadlines.pop(index, None)

    def expired(self, *, is_suspended: bool) -> list[bytes]:
        """Return the names of the TEMPORARY indexes that have been idle too long. O(indexes)

        With `is_suspended`, as on a replica, no index expires and all idle timers restart.
        """
        now = monotonic()
        for index in self._deadlines:
            if index.was_used or is_suspended:
                self.add(index)
        return [index.definition.name for index, end in self._deadlines.items() if end < now]
