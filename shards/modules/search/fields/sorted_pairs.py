"""A sorted set of (number, document id) pairs in packed blocks: about 13 bytes per pair."""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import pairwise

from protocol.knobs import knob

BLOCK_MAX = knob("search-block-pairs", 2048, lowest=8)
PAIR_BYTES = 13


class SortedPairs:
    """Block i holds `values[i]` and `ids[i]`, and `lasts[i]` is its largest pair."""

    def __init__(self) -> None:
        self.values: list[array[float]] = []
        self.ids: list[array[int]] = []
        self.lasts: list[tuple[float, int]] = []
        self.count = 0

    def __iter__(self) -> Iterator[tuple[float, int]]:
        for values, ids in zip(self.values, self.ids, strict=True):
            yield from zip(values, ids, strict=True)

    def add(self, value: float, doc_id: int) -> None:
        """Insert a new pair. O(log N + BLOCK_MAX)"""
        if not self.lasts:
            self.values, self.ids, self.lasts = [array("d")], [array("I")], [(value, doc_id)]
        block, at = self._find(value, doc_id)
        self.values[block].insert(at, value)
        self.ids[block].insert(at, doc_id)
        self.count += 1
        self._rebalance(block)

    def remove(self, value: float, doc_id: int) -> None:
        """Delete an existing pair. O(log N + BLOCK_MAX)"""
        block, at = self._find(value, doc_id)
        del self.values[block][at], self.ids[block][at]
        self.count -= 1
        if not self.count:
            self.values, self.ids, self.lasts = [], [], []
            return
        if len(self.ids[block]) <= BLOCK_MAX // 4 and len(self.lasts) > 1:
            block = max(block - 1, 0)
            self.values[block] += self.values.pop(block + 1)
            self.ids[block] += self.ids.pop(block + 1)
            del self.lasts[block + 1]
        self._rebalance(block)

    def _find(self, value: float, doc_id: int) -> tuple[int, int]:
        block = bisect_left(self.lasts, (value, doc_id), 0, len(self.lasts) - 1)
        values = self.values[block]
        start = bisect_left(values, value)
        return block, bisect_left(
            self.ids[block], doc_id, start, bisect_right(values, value, start)
        )

    def _rebalance(self, block: int) -> None:
        values, ids = self.values[block], self.ids[block]
        self.lasts[block] = (values[-1], ids[-1])
        if len(ids) > BLOCK_MAX:
            half = len(ids) // 2
            self.values[block : block + 1] = values[:half], values[half:]
            self.ids[block : block + 1] = ids[:half], ids[half:]
            self.lasts.insert(block, (values[half - 1], ids[half - 1]))

    def _blocks(self, low: float, high: float) -> range:
        if not low <= high:  # also if either is NaN
            return range(0)
        last = bisect_left(self.lasts, (high, math.inf))
        return range(bisect_left(self.lasts, (low, -1)), min(last + 1, len(self.lasts)))

    def estimate(self, low: float, high: float) -> int:
        """Roughly how many pairs are in an inclusive range. O(log N)"""
        blocks = self._blocks(low, high)
        ends = [self.values[block] for block in {*blocks[:1], *blocks[-1:]}]
        in_ends = sum(bisect_right(values, high) - bisect_left(values, low) for values in ends)
        return in_ends + (len(blocks) - len(ends)) * BLOCK_MAX * 2 // 3

    def between(self, low: float, high: float) -> array[int]:
        """The ids of the pairs in an inclusive range. O(log N + M) for M pairs"""
        found = array("I")
        for block in self._blocks(low, high):
            values = self.values[block]
            found += self.ids[block][bisect_left(values, low) : bisect_right(values, high)]
        return found

    def check(self) -> None:
        """Assert the invariants. O(N)"""
        pairs = list(self)
        assert len(pairs) == self.count
        assert all(before < after for before, after in pairwise(pairs))
        assert all(0 < len(ids) <= BLOCK_MAX for ids in self.ids)
        blocks = zip(self.values, self.ids, strict=True)
        assert self.lasts == [(values[-1], ids[-1]) for values, ids in blocks]
