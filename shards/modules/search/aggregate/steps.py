"""The steps of a pipeline. Shards and the merge run the same code."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from shards.modules.search.aggregate.expressions import Expression, is_true
from shards.modules.search.aggregate.reducers import Reducer
from shards.modules.search.aggregate.values import (
    RANK,
    TEXTS,
    Budget,
    Row,
    Value,
    order,
    set_property,
    size,
)
from shards.modules.search.query.limits import Deadline

SORT_BATCH_ROWS = 1024
CONDENSE_ITEMS = 256

PartialGroup: TypeAlias = tuple[Sequence[Value], Sequence[list[Any]]]
"""The values that a group has in common, and each reducer's state."""


def collect(rows: Iterable[Row]) -> list[Row]:
    """The rows as a list. Raises CommandError if they are too many or too large."""
    budget, kept = Budget(), []
    for row in rows:
        budget.add_row(row.values())
        kept.append(row)
    return kept


@dataclass
class Apply:
    """APPLY expression AS name"""

    expression: Expression
    name: bytes

    def run(self, rows: Iterable[Row], deadline: Deadline) -> Iterator[Row]:
        """Set the property in each row."""
        self.expression.deadline = deadline
        for row in rows:
            deadline.check()
            set_property(row, self.name, self.expression.evaluate(row))
            if TEXTS in row:
                row[TEXTS].pop(self.name, None)
            yield row


@dataclass
class Filter:
    """FILTER expression"""

    expression: Expression

    def run(self, rows: Iterable[Row], deadline: Deadline) -> Iterator[Row]:
        """The rows that satisfy the expression."""
        self.expression.deadline = deadline
        for row in rows:
            deadline.check()
            if is_true(self.expression.evaluate(row)):
                yield row


@dataclass
class Arrange:
    """SORTBY, LIMIT, or both."""

    keys: list[tuple[bytes, bool]] = field(default_factory=list)
    """Each property, and whether it descends."""
    start: int = 0
    end: int | None = None

    def leading(self, rows: Iterable[Row], deadline: Deadline) -> tuple[int, list[Row]]:
        """The number of rows, and the first `end` of them in order. O(N log end)"""
        count, budget, kept = 0, Budget(), []
        for row in rows:
            count += 1
            budget.add_row(row.values())
            kept.append(row)
            if self.end is not None and len(kept) >= self.end + max(self.end, SORT_BATCH_ROWS):
                self._sort(kept, deadline)
                budget.rows, budget.bytes = len(kept), size(kept)
        self._sort(kept, deadline)
        return count, kept

    def _sort(self, rows: list[Row], deadline: Deadline) -> None:
        """Rows that lack a property come last in either direction. Null is the least value."""
        rows.sort(key=lambda row: row[RANK])
        for name, descends in reversed(self.keys):
            deadline.check()
            missing = [row for row in rows if name not in row]
            rows[:] = [row for row in rows if name in row]
            rows.sort(
                key=lambda row: () if row[name] is None else order(row[name]), reverse=descends
            )
            rows += missing
        if self.end is not None:
            del rows[self.end :]


@dataclass
class Group:
    """GROUPBY with its reducers, by the names of their results."""

    keys: list[bytes]
    reducers: dict[bytes, Reducer] = field(default_factory=dict)

    def partial(self, rows: Iterable[Row], deadline: Deadline) -> list[PartialGroup]:
        """The groups of some of the rows. A row joins a group for each element of a list."""
        reducers = list(self.reducers.values())
        groups: dict[Any, tuple[tuple[Value, ...], list[list[Any]], list[int]]] = {}
        budget = Budget()
        for row in rows:
            values = [row.get(name) for name in self.keys]
            choices = [(v or (None,)) if isinstance(v, tuple) else (v,) for v in values]
            for common in itertools.product(*choices):
                deadline.check()
                identity = tuple(map(order, common))
                if identity not in groups:
                    budget.add_row((*common, *reducers))
                    due = [CONDENSE_ITEMS] * len(reducers)
                    groups[identity] = common, [[] for _ in reducers], due
                _, states, due = groups[identity]
                for i, reducer in enumerate(reducers):
                    items = reducer.items(row)
                    budget.add(items)
                    state = states[i]
                    state += items
                    if len(state) >= due[i]:
                        states[i] = reducer.condense(state)
                        budget.bytes += size(states[i]) - size(state)
                        due[i] = 2 * len(states[i]) + CONDENSE_ITEMS
        partial: list[PartialGroup] = []
        for common, states, _ in groups.values():
            deadline.check()
            partial.append((common, [r.condense(s) for r, s in zip(reducers, states, strict=True)]))
        return partial

    def finish(self, partial: Iterable[PartialGroup], deadline: Deadline) -> Iterator[Row]:
        """A row for each group, in the order of the groups' values."""
        groups: dict[Any, list[PartialGroup]] = {}
        for group in partial:
            deadline.check()
            groups.setdefault(tuple(map(order, group[0])), []).append(group)
        for rank, identity in enumerate(sorted(groups)):
            deadline.check()
            parts = groups.pop(identity)
            row: Row = dict(zip(self.keys, parts[0][0], strict=True))
            for i, (name, reducer) in enumerate(self.reducers.items()):
                state = [item for _, states in parts for item in states[i]]
                row[name] = reducer.result(reducer.condense(state))
            row[RANK] = rank
            yield row


Step: TypeAlias = Apply | Filter | Arrange | Group
