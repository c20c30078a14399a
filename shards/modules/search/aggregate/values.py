"""The values that flow through a pipeline: their conversions, order and size."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any, TypeAlias

from protocol.errors import CommandError
from shards.modules.search.query import limits
from shards.modules.search.query.scanner import shown, to_number

Value: TypeAlias = bytes | float | tuple["Value", ...] | None
Row: TypeAlias = dict[Any, Any]
"""Properties by name, which is bytes. The str keys below are the pipeline's own."""

RANK = "rank"
"""Breaks ties, in the same way for any number of shards: a key, or a position in the merge."""
FEATURES = "features"
"""What the merge computes `__score` from."""
TEXTS = "texts"
"""By name: the text to reply with instead of a loaded value (a JSON array, from dialect 3 on)."""

VALUE_OVERHEAD_BYTES = 16
LARGE_VALUE_BYTES = 64 << 10
NAN_ORDER, NULL_ORDER = (3,), (4,)


def number(value: Value) -> float | None:
    """The value as a number, if it is or spells one. As in Redis, an empty string is 0."""
    if isinstance(value, bytes):
        return to_number(value.lstrip()) if value else 0.0
    return value if isinstance(value, float) else None


def operand(value: Value) -> float:
    """The value as a number. Raises CommandError."""
    found = number(value)
    if found is None:
        raise CommandError(b"ERR Could not convert '%b' to a number" % shown(text(value)))
    return found


def text(value: Value) -> bytes:
    """The value as a string. Like RediSearch, this keeps 12 digits of a fraction."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, float):
        return b"%d" % value if value.is_integer() and abs(value) < 2**63 else b"%.12g" % value
    return b"(null)" if value is None else b",".join(map(text, value))


def order(value: Value) -> tuple[Any, ...]:
    """A hashable sort key: numbers, then strings, lists, NaN and null."""
    if isinstance(value, bytes):
        return 1, value
    if isinstance(value, float):
        return NAN_ORDER if math.isnan(value) else (0, value)
    return NULL_ORDER if value is None else (2, tuple(map(order, value)))


def size(values: Iterable[Any]) -> int:
    """The approximate size in bytes of some values."""
    total = 0
    for value in values:
        total += VALUE_OVERHEAD_BYTES
        if isinstance(value, bytes):
            total += len(value)
        elif isinstance(value, tuple):
            total += size(value)
        elif isinstance(value, dict):
            total += size(value.values())
    return total


class Budget:
    """Limits what one step holds in memory."""

    def __init__(self) -> None:
        self.rows = 0
        self.bytes = 0

    def add_row(self, values: Iterable[Any]) -> None:
        """Account for a row or a group. Raises CommandError."""
        self.rows += 1
        if self.rows > limits.RESULTS_MAX:
            raise limits.exceeded("rows", limits.RESULTS_MAX)
        self.add(values)

    def add(self, values: Iterable[Any]) -> None:
        """Account for more values in existing rows. Raises CommandError."""
        self.bytes += size(values)
        if self.bytes > limits.RESULT_BYTES_MAX:
            raise limits.exceeded("bytes of rows", limits.RESULT_BYTES_MAX)


def set_property(row: Row, name: bytes, value: Value) -> None:
    """Raises CommandError if large values make this row alone exceed the limit."""
    row[name] = value
    if size((value,)) > LARGE_VALUE_BYTES:
        Budget().add(row.values())
