"""Caches which documents of an index each set of ACL key patterns permits.

A write does not update the cached sets, so its cost does not depend on how many there are. It only
appends the new document's ID to a log. When a set is next read, it catches up with that log.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from typing import Final

from pyroaring import BitMap

SUBSETS_BYTES_MAX: Final = 16 << 20
SUBSET_OVERHEAD_BYTES: Final = 1024
LOG_IDS_MIN: Final = 1024
"""The log keeps at least this many IDs, and at least one per document.

A subset that is further behind is cheaper to rebuild.
"""


class Subsets:
    """An LRU cache of which documents pass a test on their key, such as a user's ACL patterns.

    `live` holds the index's document IDs, and `keys` maps an ID to its key. The index keeps both up
    to date.
    """

    def __init__(self, live: BitMap, keys: list[bytes]) -> None:
        self._live = live
        self._keys = keys
        self._cached: dict[Callable[[bytes], bool], tuple[BitMap, int, int]] = {}
        """By predicate: (bitmap, `_logged` when the bitmap was last updated, size in bytes)."""
        self._log = array("I")
        self._logged = 0
        self._bytes = 0

    def added(self, doc_id: int) -> None:
        """Record that a document was added with the ID `doc_id`, which may be a reused one.

        The cached sets of documents are not updated yet. Each set catches up when `get` next reads
        it. Amortized O(1)
        """
        if self._cached:
            self._log.append(doc_id)
            self._logged += 1
            if len(self._log) > 2 * (kept := max(len(self._keys), LOG_IDS_MIN)):
                del self._log[:-kept]

    def get(self, includes: Callable[[bytes], bool]) -> BitMap:
        """Return the IDs of the documents for which `includes(key)` is true.

        The result is cached per function. The next call tests only the documents added in between,
        unless too many were added.
        """
        found = self._current(includes)
        if includes in self._cached:
            self._bytes -= self._cached.pop(includes)[2]
        size = SUBSET_OVERHEAD_BYTES + min(2 * len(found), len(self._keys) // 8)
        while self._cached and self._bytes + size > SUBSETS_BYTES_MAX:
            self._bytes -= self._cached.pop(next(iter(self._cached)))[2]
        self._cached[includes] = found, self._logged, size
        self._bytes += size
        return found

    def _current(self, includes: Callable[[bytes], bool]) -> BitMap:
        found, untested = BitMap(), self._live
        if includes in self._cached:
            ids, logged, _ = self._cached[includes]
            if (start := len(self._log) - (self._logged - logged)) >= 0:
                untested = BitMap(self._log[start:].tolist()) & self._live
                found = (ids & self._live) - untested
        return found | BitMap(doc_id for doc_id in untested if includes(self._keys[doc_id]))

    def memory(self) -> int:
        """Return the estimated memory usage in bytes. O(1)"""
        return self._bytes + self._log.itemsize * len(self._log)

    def check(self) -> None:
        """Assert the invariants. O(subsets * documents)"""
        assert self._bytes == sum(size for _, _, size in self._cached.values())
        for includes in self._cached:
            expected = BitMap(doc_id for doc_id in self._live if includes(self._keys[doc_id]))
            assert self._current(includes) == expected
