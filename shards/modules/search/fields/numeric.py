"""The index of a NUMERIC field."""

from __future__ import annotations

from typing import Any

from pyroaring import BitMap

from protocol.numbers import parse_double
from shards.modules.search.fields.columns import scalars, to_array, to_bitmap
from shards.modules.search.fields.points import PointIndex, Points
from shards.modules.search.schema.definition import Definition, Field


def number(value: object) -> float:
    """Convert a hash field's value or a JSON number to a double."""
    if isinstance(value, bytes):
        if (parsed := parse_double(value)) is None:
            raise ValueError(f"Invalid numeric value: {value[:32].decode(errors='replace')!r}")
        return parsed
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError("Invalid JSON type: a NUMERIC field needs numbers")
    return float(value)


class NumericIndex(PointIndex):
    """Finds the documents that have a value in a range."""

    def __init__(self, field: Field, definition: Definition) -> None:
        super().__init__()

    def prepare(self, values: list[Any]) -> Points:
        """Parse a field's values into distinct numbers. Raises ValueError for an invalid one."""
        if len(values) == 1 and not isinstance(values[0], list):
            return (number(values[0]),)
        return tuple(dict.fromkeys(map(number, scalars(values))))

    def between(self, low: float, high: float, among: BitMap) -> BitMap:
        """Return the documents in `among` that have a value from `low` to `high`, inclusive.

        O(log N + M), where M is the number of values in the range or the size of `among`, whichever
        is smaller.
        """
        if self.pairs.estimate(low, high) <= len(among):
            return BitMap(self.pairs.between(low, high), optimize=False) & among
        ids = to_array(among & self.docs)
        first = self.first[ids]
        found = to_bitmap(ids[(low <= first) & (first <= high)])
        for doc_id in among & self.several_ids:
            if any(low <= value <= high for value in self.several[doc_id]):
                found.add(doc_id)
        return found
