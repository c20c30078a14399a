"""Converts and orders the values in FT.AGGREGATE rows and expressions."""

from __future__ import annotations

import math
from typing import Any

from protocol.errors import CommandError
from shards.modules.search.expressions.literals import shown, to_number

type Value = bytes | float | tuple[Value, ...] | None

NAN_ORDER, NULL_ORDER = (3,), (4,)


def number(value: Value) -> float | None:
    """Convert a number or a numeric string to a float. Return None for any other value.

    As in Redis, an empty string is 0.
    """
    if isinstance(value, bytes):
        return to_number(value.lstrip()) if value else 0.0
    return value if isinstance(value, float) else None


def operand(value: Value) -> float:
    """Convert a value to a number, or raise CommandError if it is not numeric."""
    found = number(value)
    if found is None:
        raise CommandError(b"ERR Could not convert '%b' to a number" % shown(text(value)))
    return found


def text(value: Value) -> bytes:
    """Convert a value to a string. As in RediSearch, a non-integer keeps 12 significant digits."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, float):
        return b"%d" % value if value.is_integer() and abs(value) < 2**63 else b"%.12g" % value
    return b"(null)" if value is None else b",".join(map(text, value))


def order(value: Value) -> tuple[Any, ...]:
    """Return a hashable sort key that orders numbers first, then strings, lists, NaN and null."""
    if isinstance(value, bytes):
        return 1, value
    if isinstance(value, float):
        return NAN_ORDER if math.isnan(value) else (0, value)
    return NULL_ORDER if value is None else (2, tuple(map(order, value)))
