"""Finds the keys that search indexes must read, by scanning the keyspace incrementally.

A scan can be limited to some of the slots.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from persistence.files.layout import ranges_in

if TYPE_CHECKING:
    from collections.abc import Iterator

    from shards.keyspace.keyspace import Keyspace
    from shards.modules.search.index.index import Index

PAGE_KEYS: Final = 64
PREFIXES_COMPARED_MAX: Final = 32
"""With more prefixes than this, set lookups are faster than comparing a key with each prefix."""
UNFINISHED: Final = 0.99
"""The most progress that an unfinished scan reports."""


def matching_keys(
    keyspace: Keyspace, prefixes: tuple[bytes, ...], slots: bytes | None
) -> Iterator[tuple[int, list[bytes]]]:
    """Scan for keys with one of `prefixes`. For each page, yield (keys scanned, matching keys).

    `slots` has one byte per slot, nonzero for the slots to scan. None means all slots.
    """
    known, lengths = set(prefixes), set(map(len, prefixes))
    for first, last in ranges_in(slots):
        cursor = first
        while True:
            # Include expired keys, which a query with an earlier time may still need.
            now_ms, keyspace.now_ms = keyspace.now_ms, 0
            cursor, keys = keyspace.scan(0, cursor, PAGE_KEYS, first_slot=first, last_slot=last)
            keyspace.now_ms = now_ms
            if len(prefixes) <= PREFIXES_COMPARED_MAX:
                yield len(keys), [key for key in keys if key.startswith(prefixes)]
            else:
                yield len(keys), [*{key for n in lengths for key in keys if key[:n] in known}]
            if not cursor:
                break


class Scan:
    """An incremental scan for the keys that start with the prefixes of `indexes`.

    Keys may change between its steps. `gained` has one byte per slot, nonzero for the slots to
    scan. None means all slots.
    """

    def __init__(
        self, keyspace: Keyspace, indexes: list[Index], gained: bytes | None = None
    ) -> None:
        self.indexes = set(indexes)
        self.is_full = gained is None
        self.has_started = False
        self.page: list[bytes] = []
        """Keys that were found and not yet indexed."""
        self._passed = 0
        self._expected = max(keyspace.size(0), 1)
        self._pages = self._walk(keyspace, gained)

    def _walk(self, keyspace: Keyspace, gained: bytes | None) -> Iterator[tuple[int, list[bytes]]]:
        prefixes = {prefix for index in self.indexes for prefix in index.definition.prefixes}
        yield from matching_keys(keyspace, tuple(prefixes), gained)

    def advance(self) -> bool:
        """Fetch the next keys, if any, into `self.page`. Return False if the scan is over."""
        self.has_started = True
        passed, self.page = next(self._pages, (-1, []))
        self._passed += passed
        return passed >= 0

    @property
    def progress(self) -> float:
        """Return an estimate of the scan's progress, from 0 to 1."""
        return min(self._passed / self._expected, UNFINISHED)
