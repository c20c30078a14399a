"""Caches which documents match the query of an FT.AGGREGATE cursor.

To read the cursor's next page, the query then runs only on documents that have changed since.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Final

from pyroaring import BitMap

QUERIES_MAX: Final = 16
IDLE_WRITES_MAX: Final = 100_000
"""After this many writes without a read, the cache is emptied, so that writes stop updating it."""


@dataclass(slots=True)
class Known:
    """The cached results of one query: which documents were tested, and which of them match.

    A document that changes no longer counts as tested.
    """

    tested: BitMap = field(default_factory=BitMap)
    matches: BitMap = field(default_factory=BitMap)

    def update(self, visible: BitMap, new_matches: BitMap) -> BitMap:
        """Update the cache for the documents that are now `visible`, and return all their matches.

        `new_matches` must be the result of running the query on `visible - self.tested`.
        """
        self.matches = (self.matches & self.tested & visible) | new_matches
        self.tested = visible.copy()
        return self.matches


class MatchCache:
    """An LRU cache of recent queries' results.

    Each entry has two bitmaps: the documents that the query has been run on, and those that
    matched.
    """

    def __init__(self) -> None:
        self.queries: dict[Hashable, Known] = {}
        self._writes = 0

    def get(self, query: Hashable) -> Known:
        """Return the cached matches of a query, creating an empty entry if it has none. O(1)

        A new entry may evict the least recently used one.
        """
        known = self.queries[query] = self.queries.pop(query, Known())
        if len(self.queries) > QUERIES_MAX:
            del self.queries[next(iter(self.queries))]
        self._writes = 0
        return known

    def changed(self, doc_id: int) -> None:
        """Note a new or changed document, so that each cached query tests it again. O(queries)"""
        for known in self.queries.values():
            known.tested.discard(doc_id)
        self._writes += 1
        if self._writes > IDLE_WRITES_MAX:
            self.queries.clear()
