"""Implements the REDUCE functions of FT.AGGREGATE's GROUPBY, such as COUNT and SUM.

Rows arrive in chunks and from several shards, so a reducer works in three stages:

1. `start` turns a chunk of rows into a partial result for all groups, called a state. A state is a
   column of group numbers, plus parallel columns of values.
2. States are merged by concatenating them. `condense` then shrinks the merged state. For example,
   MIN keeps only the lowest value of each group.
3. `result` computes each group's final value.

Sums are exact, so they do not depend on how the rows were split.
"""

from __future__ import annotations

import math
import random
from array import array
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain, repeat
from typing import Any, NamedTuple

from protocol.checkpoints import checkpoint
from protocol.errors import CommandError
from shards.modules.search.aggregate.table import Table
from shards.modules.search.arrays import grouping
from shards.modules.search.arrays.arithmetic import calculate
from shards.modules.search.arrays.columns import (
    MISSING,
    as_numbers,
    has_lists,
    has_missing,
    presence,
    row_range,
    take,
    to_list,
    where,
)
from shards.modules.search.arrays.forms import Column, Numbers, Rows
from shards.modules.search.arrays.selection import first_of_groups, leading, quantiles
from shards.modules.search.expressions.literals import shown, to_number
from shards.modules.search.expressions.nodes import apply
from shards.modules.search.expressions.values import Value, number

SAMPLE_MAX = 1000
SUM_SCALE = 1074  # every finite double is a multiple of 2 ** -1074

type State = Sequence[Any]


class Reducer(NamedTuple):
    """The functions that compute one REDUCE clause, such as SUM, for all groups at once.

    They pass a partial result (a state) from `start` through `condense` to `result`.
    """

    properties: Sequence[bytes]
    start: Callable[[Table, Rows], State]
    """Builds the initial state from a table and each row's group number."""
    condense: Callable[..., State]
    """Takes `(group_count, *state)`, and returns a smaller state with the same result."""
    result: Callable[..., Column]
    """Takes `(group_count, *state)` for a condensed state, and returns a value per group."""


def parse_reducer(name: bytes, args: list[bytes]) -> Reducer:
    """Build the reducer for `REDUCE name nargs args`. `name` is upper case. Raises CommandError."""
    if name not in ARGUMENT_COUNTS:
        raise CommandError(b"ERR the reducer '%b' is not supported" % shown(name))
    if len(args) not in ARGUMENT_COUNTS[name]:
        raise _bad(name, b"wrong number of arguments")
    if name == b"COUNT":
        return Reducer((), lambda table, groups: (groups,), _count, _first_column)
    source = args[0].removeprefix(b"@")
    numeric = partial(Reducer, (source,), partial(_numbers, source))
    match name:
        case b"SUM" | b"AVG":
            return numeric(_condense_sums, partial(_totals, is_mean=name == b"AVG"))
        case b"MIN" | b"MAX":
            return numeric(partial(_extremes, is_maximum=name == b"MAX"), _first_column)
        case b"STDDEV":
            return numeric(_without_nan, _deviations)
        case b"QUANTILE":
            fraction = to_number(args[1])
            if fraction is None or not 0 <= fraction <= 1:
                raise _bad(name, b"the quantile must be from 0 to 1")
            return numeric(_without_nan, partial(_quantiles, fraction))
        case b"TOLIST":
            return Reducer((source,), partial(_elements, source), _distinct, _sorted_lists)
        case b"RANDOM_SAMPLE":
            count = to_number(args[1])
            if count is None or not (count.is_integer() and 0 <= count <= SAMPLE_MAX):
                raise _bad(name, b"the sample size must be from 0 to %d" % SAMPLE_MAX)
            return Reducer(
                (source,), partial(_elements, source), partial(_sample, int(count)), _lists
            )
        case b"FIRST_VALUE":
            return _first_value(source, args[1:])
        case _:  # COUNT_DISTINCTISH is exact too
            return Reducer(
                (source,), lambda table, groups: (groups, table[source]), _distinct, _count_values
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


def with_nulls(column: Column) -> Column:
    """Return the column with null in place of each missing value."""
    if not has_missing(column):
        return column
    return [None if value is MISSING else value for value in to_list(column)]


def _select(rows: Rows, *state: Any) -> State:
    checkpoint()
    return [take(column, rows) for column in state]


def _first_column(count: int, groups: Rows, values: Column, *others: Column) -> Column:
    """Return `values` (one per group, in group order), with null in place of missing values.

    This is the `Reducer.result` function of reducers such as COUNT and MIN, which have nothing left
    to compute. It ignores its other arguments.
    """
    return with_nulls(values)


def _count(count: int, groups: Rows, weights: Numbers | None = None) -> State:
    return row_range(0, count), grouping.tally(groups, count, weights)


def _number_or_nan(value: Value) -> float:
    found = number(value)
    return math.nan if found is None else found


def _numbers(source: bytes, table: Table, groups: Rows) -> State:
    if isinstance(column := table[source], array):
        return groups, column
    return groups, apply(b"", _number_or_nan, [column], table.budget)


def _extremes(count: int, groups: Rows, numbers: Numbers, *, is_maximum: bool) -> State:
    return row_range(0, count), grouping.extremes(groups, count, numbers, is_maximum)


def _condense_sums(count: int, groups: Rows, *columns: Numbers) -> State:
    return grouping.condense_sums(groups, count, *columns)


def _totals(
    count: int, groups: Rows, terms: Numbers, weights: Numbers, *, is_mean: bool
) -> Numbers:
    weights = weights[:count]
    divisors = weights if is_mean else calculate(b">", weights, 0.0)
    owners, remainders = groups[count:], terms[count:]
    sums = calculate(b"+", terms[:count], grouping.tally(owners, count, remainders))
    totals = calculate(b"/", sums, divisors)  # NaN for a group without numbers
    # Each sum above was rounded only once, unless it has several remainders (the rounding errors
    # that `condense_sums` keeps) or is not finite. Recompute those sums exactly.
    is_inexact = calculate(b">", grouping.tally(owners, count), 1.0)
    is_inexact = calculate(b"+", is_inexact, calculate(b"-", sums, sums))
    inexact: dict[int, list[float]] = {}
    for row in where(take(is_inexact, owners), True):
        inexact.setdefault(owners[row], [terms[owners[row]]]).append(remainders[row])
    for group, parts in inexact.items():
        totals[group] = _exact_quotient(parts, 1) / divisors[group]
        if math.isinf(totals[group]):  # the mean may still be finite
            totals[group] = _exact_quotient(parts, int(divisors[group]))
    return totals


def _exact_quotient(terms: list[float], divisor: int) -> float:
    """Return sum(terms) / divisor, rounded only once."""
    scaled, infinite = 0, 0.0
    for term in terms:
        if math.isfinite(term):
            numerator, denominator = term.as_integer_ratio()
            scaled += numerator << SUM_SCALE + 1 - denominator.bit_length()
        else:
            infinite += term
    try:
        return infinite or scaled / (divisor << SUM_SCALE)
    except OverflowError:
        return math.inf if scaled > 0 else -math.inf


def _without_nan(count: int, groups: Rows, numbers: Numbers) -> State:
    rows = where(calculate(b"==", numbers, numbers), True)
    return (groups, numbers) if len(rows) == len(groups) else _select(rows, groups, numbers)


def _sorted_lists(count: int, groups: Rows, values: Column) -> Column:
    keys: list[tuple[Column, bool]] = [(values, False)]
    if isinstance(values, array):
        # Sort by group first, so that each group's floats are allocated next to each other.
        keys.insert(0, (as_numbers(groups), False))
    rows = leading(keys, len(values), nulls_last=True)
    return _lists(count, *_select(rows, groups, values))


def _deviations(count: int, groups: Rows, numbers: Numbers) -> Column:
    means = _totals(count, *grouping.condense_sums(groups, count, numbers), is_mean=True)
    offsets = calculate(b"-", numbers, take(means, groups))
    squares = grouping.condense_sums(groups, count, calculate(b"*", offsets, offsets))
    # An infinite input must give NaN, but sums ignore NaN. Adding `means - means` restores it.
    sums = calculate(b"+", _totals(count, *squares, is_mean=False), calculate(b"-", means, means))
    pairs = zip(sums, grouping.tally(groups, count), strict=True)
    return array("d", [math.sqrt(total / (n - 1)) if n > 1 else 0.0 for total, n in pairs])


def _quantiles(fraction: float, count: int, groups: Rows, numbers: Numbers) -> Column:
    return quantiles(groups, count, numbers, fraction)


def _elements(source: bytes, table: Table, groups: Rows) -> State:
    """Flatten the column `source`, and return two parallel columns: (group numbers, values).

    `groups` holds the group number of each row in `table`. A list value becomes one row per
    element, and missing values are left out.
    """
    groups, column = _select(where(presence(table[source]), True), groups, table[source])
    if not has_lists(column):
        return groups, column
    lists = [value if isinstance(value, tuple) else (value,) for value in to_list(column)]
    elements = table.budget.collect(chain.from_iterable(lists))
    return array(
        "I", chain.from_iterable(map(repeat, groups, map(len, lists), strict=False))
    ), elements


def _distinct(count: int, groups: Rows, values: Column) -> State:
    codes = grouping.distinct(values)[0]
    checkpoint()
    return _select(grouping.distinct_pairs(groups, codes)[1], groups, values)


def _count_values(count: int, groups: Rows, values: Column) -> Column:
    if isinstance(values, array):
        return grouping.tally(groups, count, presence(values))
    codes, firsts = grouping.distinct(values)
    flags = [one is not None and one is not MISSING for one in to_list(take(values, firsts))]
    return grouping.tally(groups, count, take(array("d", flags), codes))


def _sample(
    size: int, count: int, groups: Rows, values: Column, priorities: Numbers | None = None
) -> State:
    """Keep a random sample of up to `size` values per group, for RANDOM_SAMPLE.

    Each value gets a random priority, and the lowest priorities win. `groups`, `values` and
    `priorities` are parallel columns. Return the same three columns for the values that are kept.
    """
    if priorities is None:
        priorities = as_numbers(array("I", random.randbytes(groups.itemsize * len(groups))))
    rows = leading([(as_numbers(groups), False), (priorities, False)], len(groups))
    owners = as_numbers(take(groups, rows))
    earlier = (array("d", [-1]) * size + owners)[: len(owners)]  # the group `size` rows before
    kept = take(rows, where(calculate(b"!=", owners, earlier), True))
    return _select(kept, groups, values, priorities)


def _lists(count: int, groups: Rows, values: Column, *others: Column) -> Column:
    checkpoint()
    lists = grouping.split(groups, count, to_list(values))
    checkpoint()
    return [*map(tuple, lists)]


def _first_value(source: bytes, args: list[bytes]) -> Reducer:
    direction = args[2].upper() if len(args) == 3 else b"ASC"
    if args and (args[0].upper() != b"BY" or direction not in (b"ASC", b"DESC")):
        raise _bad(b"FIRST_VALUE", b"expected BY, a property, and ASC or DESC")
    by = [name.removeprefix(b"@") for name in args[1:2]]

    def start(table: Table, groups: Rows) -> State:
        return groups, table[source], table.tiebreak(), *(table[name] for name in by)

    def first(count: int, groups: Rows, values: Column, ranks: Column, *sorts: Column) -> State:
        keys = [*((column, direction == b"DESC") for column in sorts), (ranks, False)]
        return _select(first_of_groups(keys, groups, count), groups, values, ranks, *sorts)

    return Reducer((source, *by), start, first, _first_column)
