"""Arrays indexed by document id, and conversions between bitmaps and NumPy."""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

T = TypeVar("T")
Ids = NDArray[np.uint32]
Floats = NDArray[np.float64]
POINTER_BYTES = 8
BYTES_OVERHEAD = 40
"""Of a bytes object, with the allocator's rounding."""


def to_array(ids: BitMap) -> Ids:
    """The ids in ascending order. O(N)"""
    return np.frombuffer(ids.to_array(), np.uint32)


def to_bitmap(ids: Ids) -> BitMap:
    """O(N)"""
    return BitMap(array("I", ids.tobytes()), optimize=False)


def grown(column: NDArray[Any], doc_id: int) -> NDArray[Any]:
    """A column that is long enough for an id: the same one, or a padded copy. Amortized O(1)"""
    if doc_id < len(column):
        return column
    return np.pad(column, (0, doc_id + doc_id // 4 + 64 - len(column)))


def put(column: list[T | None], doc_id: int, value: T | None) -> None:
    """Set an element, extending the list with None as needed. Amortized O(1)"""
    if doc_id >= len(column):
        column.extend([None] * (doc_id + 1 - len(column)))
    column[doc_id] = value


def scalars(values: list[Any]) -> Iterator[Any]:
    """A field's values, with JSON arrays flattened by one level and without nulls."""
    for value in values:
        if isinstance(value, list):
            yield from (element for element in value if element is not None)
        else:
            yield value


class SortKeys:
    """The values of a SORTABLE TAG or TEXT field."""

    def __init__(self) -> None:
        self.values: list[bytes | None] = []
        self.size = 0

    def set(self, doc_id: int, value: bytes | None) -> None:
        """O(1)"""
        if (old := self.get(doc_id)) is not None:
            self.size -= len(old) + BYTES_OVERHEAD
        elif value is None:
            return
        if value is not None:
            self.size += len(value) + BYTES_OVERHEAD
        put(self.values, doc_id, value)

    def get(self, doc_id: int) -> bytes | None:
        """O(1)"""
        return self.values[doc_id] if doc_id < len(self.values) else None

    def memory(self) -> int:
        """Estimated bytes. O(1)"""
        return self.size + POINTER_BYTES * len(self.values)
