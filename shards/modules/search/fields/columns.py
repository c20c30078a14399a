"""Arrays indexed by document id, and conversions between bitmaps and NumPy."""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from shards.modules.search.arrays.columns import MISSING
from shards.modules.search.fields.string_order import StringOrder

Ids = NDArray[np.uint32]
Floats = NDArray[np.float64]
POINTER_BYTES = 8
BYTES_OVERHEAD = 40
"""The overhead of a bytes object, including the allocator's rounding."""


def to_array(ids: BitMap) -> Ids:
    """Convert a bitmap of document IDs to an array, in ascending order. O(N)"""
    return np.frombuffer(ids.to_array(), np.uint32)


def to_bitmap(ids: Ids) -> BitMap:
    """Convert an array of document IDs to a bitmap. O(N)"""
    return BitMap(array("I", ids.tobytes()), optimize=False)


def grown(column: NDArray[Any], doc_id: int, padding: float = 0) -> NDArray[Any]:
    """Return `column`, or a copy extended with `padding` if it is too short for `doc_id`.

    Amortized O(1)
    """
    if doc_id < len(column):
        return column
    added = np.full(doc_id + doc_id // 4 + 64 - len(column), padding, column.dtype)
    return np.concatenate((column, added))


def scalars(values: list[Any]) -> Iterator[Any]:
    """Yield a field's values, replacing each JSON array with its non-null elements."""
    for value in values:
        if isinstance(value, list):
            yield from (element for element in value if element is not None)
        else:
            yield value


class SortKeys:
    """The values of a SORTABLE TAG or TEXT field, dictionary-encoded.

    A document's value is `values[codes[doc_id]]`, and code 0 means that it has none. Codes are
    reused, and their order is unrelated to the order of the values.
    """

    def __init__(self) -> None:
        self.codes = array("I")
        self.values: list[bytes] = [MISSING]
        self._uses = array("I", [0])
        self._free = array("I")
        self._order = StringOrder(self.values)
        self._size = 0

    def set(self, doc_id: int, value: bytes | None) -> None:
        """Set or clear a document's sort key. O(log N)"""
        codes = self.codes
        if doc_id < len(codes) and (old := codes[doc_id]):
            codes[doc_id] = 0
            self._uses[old] -= 1
            if not self._uses[old]:
                self._release(old)
        if value is not None:
            if doc_id >= len(codes):
                codes.frombytes(bytes(codes.itemsize * (doc_id + 64 - len(codes))))
            codes[doc_id] = code = self._order.get(value) or self._allocate(value)
            self._uses[code] += 1

    def _allocate(self, value: bytes) -> int:
        if self._free:
            self.values[code := self._free.pop()] = value
        else:
            code = len(self.values)
            self.values.append(value)
            self._uses.append(0)
        self._order.add(code)
        self._size += len(value) + BYTES_OVERHEAD
        return code

    def _release(self, code: int) -> None:
        self._order.remove(code)
        self._size -= len(self.values[code]) + BYTES_OVERHEAD
        self.values[code] = MISSING
        self._free.append(code)

    def get(self, doc_id: int) -> bytes | None:
        """Return a document's sort key, or None if it has no value for this field. O(1)"""
        code = self.codes[doc_id] if doc_id < len(self.codes) else 0
        return self.values[code] if code else None

    def memory(self) -> int:
        """Return the estimated memory usage in bytes. O(1)"""
        arrays = self.codes.itemsize * (len(self.codes) + len(self._uses) + len(self._free))
        return self._size + arrays + POINTER_BYTES * len(self.values) + self._order.memory()

    def check(self) -> None:
        """Assert the invariants. O(N log N)"""
        self._order.check()
        uses = Counter(filter(None, self.codes))
        assert list(self._uses) == [uses[code] for code in range(len(self.values))]
        assert sorted(self._order.values()) == sorted(uses)
        assert sorted([0, *uses, *self._free]) == list(range(len(self.values)))
        assert self._size == sum(len(self.values[code]) + BYTES_OVERHEAD for code in uses)
