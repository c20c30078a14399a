"""Implements the steps of an FT.AGGREGATE pipeline, both for shards and for the final merge."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice, product
from typing import Any, NamedTuple

from shards.modules.search.aggregate.reducers import Reducer, State, with_nulls
from shards.modules.search.aggregate.table import Table, require_rows
from shards.modules.search.arrays.arithmetic import calculate
from shards.modules.search.arrays.columns import (
    as_numbers,
    concatenate,
    has_lists,
    inverse,
    row_range,
    size,
    take,
    to_list,
    where,
)
from shards.modules.search.arrays.forms import Column, Numbers, Rows
from shards.modules.search.arrays.grouping import distinct, distinct_pairs
from shards.modules.search.arrays.selection import leading
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.expressions.nodes import column_of
from shards.modules.search.expressions.parser import Expression

COMBINATIONS_PER_BATCH = 8192


@dataclass
class Apply:
    """The pipeline step `APPLY expression AS name`, which computes a property."""

    expression: Expression
    name: bytes

    def inputs(self) -> Iterable[bytes]:
        return self.expression.properties

    def run(self, table: Table) -> Table:
        """Evaluate the APPLY expression for each row, and store the results in column `name`."""
        table[self.name] = column_of(self.expression.root, table.frame())
        return table


@dataclass
class Filter:
    """The pipeline step `FILTER expression`, which drops the rows that fail it."""

    expression: Expression

    def inputs(self) -> Iterable[bytes]:
        return self.expression.properties

    def run(self, table: Table) -> Table:
        """Return a table of the rows that satisfy the expression."""
        return table.take(where(column_of(self.expression.root, table.frame()), True))


@dataclass
class Arrange:
    """The pipeline step that sorts and pages rows: SORTBY, LIMIT, or both."""

    keys: list[tuple[bytes, bool]] = field(default_factory=list)
    """The sort keys, as (property, is descending) pairs."""
    start: int = 0
    end: int | None = None

    def inputs(self) -> Iterable[bytes]:
        return [name for name, _ in self.keys]

    def candidates(self, table: Table) -> Table:
        """Return the rows of a partial result, such as one shard's, that could be on the page.

        For example, with `LIMIT 20 10`, these are the first 30 rows in sort order. The result is
        not necessarily sorted.
        """
        if self.end is None or table.length <= self.end:
            return table
        return table.take(self._rows(table, 0))

    def run(self, table: Table) -> Table:
        """Sort the rows, and return the requested page. O(N + M log M) for M rows on the page"""
        return table.ranked(self._rows(table, self.start))

    def _rows(self, table: Table, start: int) -> Rows:
        table.budget.check()
        keys = [(table[name], descends) for name, descends in self.keys]
        end = table.length if self.end is None else self.end
        return leading([*keys, (table.tiebreak(), False)], end, start=start)


class Groups(NamedTuple):
    """A partial GROUPBY result, with `length` groups.

    `keys` has a column for each GROUPBY property, and `states` has each reducer's partial result.
    """

    length: int
    keys: Sequence[Any]
    states: Sequence[State]


@dataclass
class Group:
    """The pipeline step GROUPBY, with its reducers keyed by the names of their results."""

    keys: list[bytes]
    reducers: dict[bytes, Reducer] = field(default_factory=dict)

    def inputs(self) -> Iterable[bytes]:
        return [*self.keys, *(name for one in self.reducers.values() for name in one.properties)]

    def run(self, table: Table) -> Table:
        """Group a whole table, and return a table with one row per group."""
        return self.finish(self.partial(table), table.budget)

    def partial(self, table: Table) -> Groups:
        """Group a table's rows into a partial result, which can be merged with others. O(rows)"""
        keys = [table[name] for name in self.keys]
        if any(map(has_lists, keys)):
            return self.accumulate(self._by_elements(table, keys), table.budget)
        return self._start(table, keys)

    def _by_elements(self, table: Table, keys: list[Column]) -> Iterator[Groups]:
        """Group a table whose GROUPBY columns (`keys`) contain lists, yielding partial results.

        A row joins one group for each combination of its list elements.
        """
        choices: list[Any] = [
            [(value or (None,)) if isinstance(value, tuple) else (value,) for value in to_list(key)]
            for key in keys
        ]
        combinations = chain.from_iterable(
            map(product, zip(range(table.length)), *choices, strict=False)
        )
        while batch := list(islice(combinations, COMBINATIONS_PER_BATCH)):
            rows, *elements = zip(*batch, strict=True)
            yield self._start(table.take(array("I", rows)), [list(one) for one in elements])

    def _start(self, table: Table, keys: list[Column]) -> Groups:
        groups, firsts = _number(keys, table.length, table.budget)
        states = (reducer.start(table, groups) for reducer in self.reducers.values())
        return self._condensed(keys, firsts, states, table.budget)

    def _condensed(
        self, keys: list[Column], firsts: Rows, states: Iterable[State], budget: Budget
    ) -> Groups:
        require_rows(len(firsts))
        keys = [take(key, firsts) for key in keys]
        held, condensed = size(keys), []
        budget.require(held)
        for reducer, state in zip(self.reducers.values(), states, strict=True):
            budget.check()
            condensed.append(reducer.condense(len(firsts), *state))
            budget.require(held := held + size(condensed[-1]))
        return Groups(len(firsts), keys, condensed)

    def accumulate(self, parts: Iterable[Groups], budget: Budget) -> Groups:
        """Merge a stream of partial GROUPBY results into one, in linear time.

        Parts are buffered, and merged once the buffer is twice the size of the last merged result.
        """
        pending: list[Groups] = []
        held = 0
        for part in parts:
            pending.append(part)
            held += size(part[1:])
            if len(pending) == 1:
                due = 2 * held
            elif held > due:
                pending = [self.merge(pending, budget)]
                due = 2 * (held := size(pending[0][1:]))
        return self.merge(pending, budget)

    def merge(self, parts: list[Groups], budget: Budget) -> Groups:
        """Merge partial results into one. O(their size)"""
        if len(parts) == 1:
            return parts[0]
        keys = [concatenate(key) for key in zip(*(part.keys for part in parts), strict=True)]
        groups, firsts = _number(keys, sum(part.length for part in parts), budget)
        renumbered, start = [], 0
        for part in parts:
            numbers = groups[start : start + part.length]
            renumbered.append([(take(numbers, state[0]), *state[1:]) for state in part.states])
            start += part.length
        states = (
            [concatenate(columns) for columns in zip(*of_reducer, strict=True)]
            for of_reducer in zip(*renumbered, strict=True)
        )
        return self._condensed(keys, firsts, states, budget)

    def finish(self, groups: Groups, budget: Budget) -> Table:
        """Compute the reducers' results. Return one row per group, sorted by the GROUPBY values."""
        table = Table(groups.length, {}, budget)
        for name, key in zip(self.keys, groups.keys, strict=True):
            table[name] = with_nulls(key)
        for (name, reducer), state in zip(self.reducers.items(), groups.states, strict=True):
            budget.check()
            table[name] = reducer.result(groups.length, *state)
        return table.ranked(_sorted(groups))


def _sorted(groups: Groups) -> Rows:
    """Return the indexes of the GROUPBY groups, sorted by the values they are grouped by.

    If there are several GROUPBY properties, each group's values are first combined into one number,
    which is much cheaper to sort by.
    """
    if not groups.keys:
        return row_range(0, groups.length)
    combined, *others = groups.keys
    for key in others:
        scaled = calculate(b"*", _ranks(combined), float(groups.length))
        combined = calculate(b"+", scaled, _ranks(key))
    return leading([(combined, False)], groups.length, nulls_last=True)


def _ranks(column: Column) -> Numbers:
    """Return the rank of each row's value among the column's sorted distinct values."""
    codes, firsts = distinct(column)
    order = leading([(take(column, firsts), False)], len(firsts), nulls_last=True)
    return take(as_numbers(inverse(order)), codes)


def _number(keys: list[Column], length: int, budget: Budget) -> tuple[Rows, Rows]:
    """Assign a group number to each distinct combination of values in the `keys` columns.

    Return each row's group number, and each group's first row. `length` is the number of rows.
    """
    budget.check()
    if not keys:
        return array("I", [0]) * length, row_range(0, min(length, 1))
    groups, firsts = distinct(keys[0])
    for key in keys[1:]:
        budget.check()
        groups, firsts = distinct_pairs(groups, distinct(key)[0])
    return groups, firsts


type Step = Apply | Filter | Arrange | Group
