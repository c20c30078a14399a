"""The reducers of GROUPBY.

A reducer's state is a list of items. `condense` shortens one without changing the result, and the
states of several shards are concatenated. Sums are exact, so the split cannot affect them.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any

from protocol.errors import CommandError
from shards.modules.search.aggregate.values import NULL_ORDER, RANK, Row, Value, number, order
from shards.modules.search.query.scanner import shown, to_number

SAMPLE_MAX = 1000
SUM_SCALE = 1074  # every finite double is a multiple of 2 ** -1074


@dataclass(frozen=True, slots=True)
class Reducer:
    """One REDUCE clause."""

    properties: Sequence[bytes]
    items: Callable[[Row], Sequence[Any]]
    """What a row adds to the state."""
    condense: Callable[[list[Any]], list[Any]]
    result: Callable[[list[Any]], Value]
    """Of a condensed state."""


def parse_reducer(name: bytes, args: list[bytes]) -> Reducer:
    """The reducer with this upper-case name. Raises CommandError."""
    if name not in ARGUMENT_COUNTS:
        raise CommandError(b"ERR the reducer '%b' is not supported" % shown(name))
    if len(args) not in ARGUMENT_COUNTS[name]:
        raise _bad(name, b"wrong number of arguments")
    if name == b"COUNT":
        return Reducer((), lambda row: (1,), lambda counts: [sum(counts)], lambda c: float(c[0]))
    source = args[0].removeprefix(b"@")

    def numbers(row: Row) -> Sequence[float]:
        value = number(row.get(source))
        return () if value is None or math.isnan(value) else (value,)

    def elements(row: Row) -> Sequence[Value]:
        value = row.get(source, ())
        return value if isinstance(value, tuple) else (value,)

    reducer = partial(Reducer, (source,))
    match name:
        case b"SUM" | b"AVG":
            result = partial(_total, is_mean=name == b"AVG")
            return reducer(lambda row: [(1, x) for x in numbers(row)], _condense_sum, result)
        case b"MIN":
            return reducer(numbers, lambda xs: [min(xs, default=math.inf)], itemgetter(0))
        case b"MAX":
            return reducer(numbers, lambda xs: [max(xs, default=-math.inf)], itemgetter(0))
        case b"STDDEV":
            return reducer(numbers, sorted, _deviation)
        case b"QUANTILE":
            fraction = to_number(args[1])
            if fraction is None or not 0 <= fraction <= 1:
                raise _bad(name, b"the quantile must be from 0 to 1")
            return reducer(numbers, sorted, partial(_quantile, fraction))
        case b"TOLIST":
            return reducer(elements, _distinct, tuple)
        case b"RANDOM_SAMPLE":
            count = to_number(args[1])
            if count is None or not (count.is_integer() and 0 <= count <= SAMPLE_MAX):
                raise _bad(name, b"the sample size must be from 0 to %d" % SAMPLE_MAX)
            return reducer(
                lambda row: [(random.random(), value) for value in elements(row)],
                lambda drawn: sorted(drawn, key=itemgetter(0))[: int(count)],
                lambda drawn: tuple(value for _, value in drawn),
            )
        case b"FIRST_VALUE":
            return _first_value(source, args[1:])
        case _:  # COUNT_DISTINCTISH is exact too
            return reducer(
                lambda row: () if row.get(source) is None else (row[source],),
                _distinct,
                lambda values: float(len(values)),
            )


ARGUMENT_COUNTS: dict[bytes, tuple[int, ...]] = {
    b"COUNT": (0,),
    b"COUNT_DISTINCT": (1,),
    b"COUNT_DISTINCTISH": (1,),
    b"SUM": (1,),
    b"AVG": (1,),
    b"MIN": (1,),
    b"MAX": (1,),
    b"STDDEV": (1,),
    b"QUANTILE": (2,),
    b"TOLIST": (1,),
    b"RANDOM_SAMPLE": (2,),
    b"FIRST_VALUE": (1, 3, 4),
}


def _bad(name: bytes, reason: bytes) -> CommandError:
    return CommandError(b"ERR Bad arguments for %b: %b" % (name, reason))


def _distinct(values: list[Value]) -> list[Value]:
    unique = {order(value): value for value in values}
    return [unique[key] for key in sorted(unique)]


def _exact_sum(terms: list[tuple[int, Any]]) -> tuple[int, int, float]:
    """The count, the finite terms' sum in units of 2 ** -SUM_SCALE, and the sum of the others."""
    count, scaled, infinite = 0, 0, 0.0
    for weight, term in terms:
        count += weight
        if isinstance(term, bytes):
            scaled += int.from_bytes(term, signed=True)
        elif math.isfinite(term):
            numerator, denominator = term.as_integer_ratio()
            scaled += numerator << SUM_SCALE + 1 - denominator.bit_length()
        else:
            infinite += term
    return count, scaled, infinite


def _condense_sum(terms: list[tuple[int, Any]]) -> list[tuple[int, Any]]:
    """An item is a count and a term, which is a float or the bytes of a scaled integer."""
    if len(terms) < 16:
        return terms
    count, scaled, infinite = _exact_sum(terms)
    return [(count, scaled.to_bytes(scaled.bit_length() // 8 + 1, signed=True)), (0, infinite)]


def _total(terms: list[tuple[int, Any]], is_mean: bool) -> float:
    count, scaled, infinite = _exact_sum(terms)
    if infinite or not count:
        return infinite or math.nan
    try:
        return scaled / ((count if is_mean else 1) << SUM_SCALE)
    except OverflowError:
        return math.inf if scaled > 0 else -math.inf


def _deviation(ordered: list[float]) -> float:
    if len(ordered) < 2:
        return 0.0
    mean = sum(ordered) / len(ordered)
    return math.sqrt(sum((x - mean) * (x - mean) for x in ordered) / (len(ordered) - 1))


def _quantile(fraction: float, ordered: list[float]) -> float:
    return ordered[max(0, math.ceil(fraction * len(ordered)) - 1)] if ordered else math.nan


def _first_value(source: bytes, args: list[bytes]) -> Reducer:
    direction = args[2].upper() if len(args) == 3 else b"ASC"
    if args and (args[0].upper() != b"BY" or direction not in (b"ASC", b"DESC")):
        raise _bad(b"FIRST_VALUE", b"expected BY, a property, and ASC or DESC")
    by = args[1].removeprefix(b"@") if args else None

    def first(items: list[tuple[Any, Value, Value]]) -> list[Any]:
        items = sorted(items, key=itemgetter(0))
        present = [item for item in items if order(item[1]) != NULL_ORDER] or items
        return [(max if direction == b"DESC" else min)(present, key=lambda item: order(item[1]))]

    return Reducer(
        (source,) if by is None else (source, by),
        lambda row: ((row[RANK], row.get(by), row.get(source)),),
        first,
        lambda items: items[0][2],
    )
