"""Tracks the hashes that must be reindexed when one of their fields expires."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sortedcontainers import SortedList

from shards.modules.search.index.deadlines import NEVER

if TYPE_CHECKING:
    from shards.modules.search.index.index import Index

OVERDUE_KEYS_MAX: Final = 100
"""A query reindexes up to this many hashes with expired fields itself. With more, it is delayed."""
NOTICE_MS: Final = 10
"""Queries are paused this long before a mass expiry, so that none is in flight by then."""


class FieldExpiries:
    """A priority queue of hash keys, ordered by the time at which their next field expires.

    That time is the last millisecond in which the field exists.
    """

    def __init__(self) -> None:
        self.by_key: dict[bytes, int] = {}
        self.indexes: set[Index] = set()
        """A superset of the indexes that cover these keys."""
        self.earliest: int = NEVER
        self._queue = SortedList()  # (expiry, key) pairs

    def update(self, key: bytes, expiry_ms: int | None, indexes: set[Index]) -> None:
        """Set the time of a key's next field expiry. None or 0 dequeues the key. O(log N)

        `indexes` are the indexes that the expiry can affect.
        """
        self.indexes |= indexes
        if (before := self.by_key.get(key)) == expiry_ms:
            return
        if before:
            self._queue.remove((before, key))
            del self.by_key[key]
        if expiry_ms:
            self._queue.add((expiry_ms, key))
            self.by_key[key] = expiry_ms
        self.earliest = self._queue[0][0] if self.by_key else NEVER
        if not self.by_key:
            self.indexes.clear()

    def first_key(self) -> bytes:
        key: bytes = self._queue[0][1]
        return key

    def backlog_after_ms(self) -> int:
        """Return the Unix time in ms after which queries must wait for background reindexing.

        That is when more than OVERDUE_KEYS_MAX hashes will have an expired field, which is too many
        for a query to reindex itself. Return NEVER if there are not that many. O(log N)
        """
        if len(self.by_key) <= OVERDUE_KEYS_MAX:
            return NEVER
        time_ms: int = self._queue[OVERDUE_KEYS_MAX][0]
        # If many hashes expire together, start early, so that no query is in flight by then.
        is_mass_expiry = self._queue.bisect_left((time_ms + 1,)) > 2 * OVERDUE_KEYS_MAX
        return time_ms - NOTICE_MS if is_mass_expiry else time_ms
