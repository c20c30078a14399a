"""An ordered index of distinct strings that are stored elsewhere: about 5 bytes for each."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain, islice, pairwise
from typing import TYPE_CHECKING

from protocol.knobs import knob
from shards.modules.search.arrays.columns import Coded, take
from shards.modules.search.arrays.selection import bisect_strings, leading

if TYPE_CHECKING:
    from pyroaring import BitMap

BLOCK_MAX = knob("search-block-strings", 1024, lowest=4)
ID_BYTES = 5
WALK_COST = 3
"""Of one step of a walk, relative to one id of a selection."""


class StringOrder:
    """Ids in the order of `strings[id]`, which must not change between `add` and `remove`."""

    def __init__(self, strings: list[bytes]) -> None:
        self._strings = strings
        self._blocks: list[array[int]] = [array("I")]
        self._bounds: list[bytes] = []
        """Bound i is above all strings of block i, and at most the first of the next."""
        self._count = 0

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self._blocks)

    def _locate(self, string: bytes) -> tuple[int, int]:
        block = bisect_right(self._bounds, string)
        return block, bisect_strings(self._blocks[block], self._strings, string)

    def find(self, string: bytes) -> int | None:
        """The id of a string. O(log N)"""
        block, at = self._locate(string)
        ids = self._blocks[block]
        return ids[at] if at < len(ids) and self._strings[ids[at]] == string else None

    def add(self, string_id: int) -> None:
        """O(log N + BLOCK_MAX)"""
        block, at = self._locate(self._strings[string_id])
        self._blocks[block].insert(at, string_id)
        self._count += 1
        self._split(block)

    def remove(self, string_id: int) -> None:
        """O(log N + BLOCK_MAX)"""
        block, at = self._locate(self._strings[string_id])
        del self._blocks[block][at]
        self._count -= 1
        if len(self._blocks[block]) <= BLOCK_MAX // 4 and self._bounds:
            block = max(block - 1, 0)
            self._blocks[block] += self._blocks.pop(block + 1)
            del self._bounds[block]
            self._split(block)

    def _split(self, block: int) -> None:
        if len(ids := self._blocks[block]) > BLOCK_MAX:
            half = len(ids) // 2
            self._blocks[block : block + 1] = ids[:half], ids[half:]
            self._bounds.insert(block, self._strings[ids[half]])

    def first(self, ids: BitMap, count: int, after: bytes | None = None) -> array[int]:
        """The first of some ids whose strings follow `after`, in order.

        O(count) if they are dense, and never more than O(len(ids) + count log count).
        """
        steps = len(ids) // WALK_COST
        if count * self._count <= steps * len(ids):
            block, at = (0, 0) if after is None else self._locate(after + b"\0")
            later = chain.from_iterable(islice(self._blocks, block + 1, None))
            walk = chain(self._blocks[block][at:], later)
            found = array("I", islice(filter(ids.__contains__, islice(walk, steps)), count))
            if len(found) == count or next(walk, None) is None:
                return found
        strings = self._strings
        rest = ids.to_array()
        if after is not None:
            rest = array("I", [one for one in rest if strings[one] > after])
        return take(rest, leading([(Coded(rest, strings), False)], count))

    def memory(self) -> int:
        """Estimated bytes. O(1)"""
        return ID_BYTES * self._count

    def check(self) -> None:
        """Assert the invariants. O(N log N)"""
        ordered = [self._strings[one] for one in self]
        assert len(ordered) == self._count
        assert all(before < after for before, after in pairwise(ordered))
        assert len(self._blocks) == len(self._bounds) + 1
        assert all(bool(self._bounds) <= len(ids) <= BLOCK_MAX for ids in self._blocks)
        assert list(map(self.find, ordered)) == list(self)
