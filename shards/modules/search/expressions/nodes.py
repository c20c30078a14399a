"""Defines and evaluates the syntax tree nodes of an APPLY or FILTER expression.

A node is a function that evaluates many rows at once. It takes the rows as a Frame. It returns a
column with a value for each row, or a single value that holds for all of them.

A node is evaluated only for the rows that need it, because other rows could raise spurious errors.
For example, in `exists(@a) && @a > 1`, the comparison sees only the rows that have `@a`. If there
are no such rows, it is not evaluated at all.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable
from contextlib import suppress
from itertools import repeat
from typing import Any, NamedTuple

from protocol.errors import CommandError
from shards.modules.search.arrays import columns
from shards.modules.search.arrays.arithmetic import OPERATIONS, calculate
from shards.modules.search.arrays.columns import MISSING, Coded, take, to_list, where
from shards.modules.search.arrays.forms import COLUMN_TYPES, Column, Rows
from shards.modules.search.arrays.grouping import distinct
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.expressions.literals import shown
from shards.modules.search.expressions.values import Value, number


class Frame(NamedTuple):
    """The input of an expression: a set of result rows, whose properties it reads by name."""

    length: int
    read: Callable[[bytes], Any]
    """Returns the named property's column or, for a single document, its value."""
    budget: Budget

    def select(self, rows: Rows) -> Frame:
        """Return a frame with only the rows at the indexes `rows`, which must be ascending."""
        if len(rows) == self.length:
            return self
        return Frame(len(rows), lambda name: take(self.read(name), rows), self.budget)


type Node = Callable[[Frame], Any]
type Function = Callable[..., Value]


def column_of(node: Node, frame: Frame) -> Column:
    """Evaluate a node, and return its result as a column with a value for each row."""
    result = node(frame) if frame.length else []
    if isinstance(result, COLUMN_TYPES):
        return result
    if isinstance(result, float):
        return array("d", [result]) * frame.length
    return Coded(array("I", [0]) * frame.length, [result])


def apply(name: bytes, function: Function, operands: list[Any], budget: Budget) -> Any:
    """Call `function` for each row of `operands`, which are columns or constants.

    Return a column, or a single value if all operands are constants. `name` is the function's name,
    such as b"+", and is used to look up a faster version for numbers.
    """
    budget.check()
    varying = [one for one in operands if isinstance(one, COLUMN_TYPES)]
    if not varying:
        return function(*operands)
    if name in OPERATIONS:
        numbers: list[Any] = [one if type(one) is array else number(one) for one in operands]
        if None not in numbers:
            with suppress(OverflowError):
                return calculate(name, *numbers)
    codes = None
    if len(varying) == 1:  # call `function` only once per distinct value
        codes, firsts = distinct(varying[0], is_exact=True)
        operands = [take(one, firsts) if one is varying[0] else one for one in operands]
    inputs = [to_list(one) if isinstance(one, COLUMN_TYPES) else repeat(one) for one in operands]
    results = columns.narrowed(budget.collect(map(function, *inputs, strict=False)))
    if codes is None:
        return results
    return Coded(codes, results) if isinstance(results, list) else take(results, codes)


def _extend(operands: list[Any], nodes: list[Node], frame: Frame) -> list[Any]:
    """Evaluate `nodes`, append their results to `operands`, and return that list.

    While a node is evaluated, the results that are already held count against the memory budget.
    """
    budget, before = frame.budget, frame.budget.held_bytes
    try:
        for node in nodes:
            if operands:
                budget.held_bytes += columns.size(operands[-1])
                budget.require(0)
            operands.append(node(frame))
    finally:
        budget.held_bytes = before
    return operands


def call(name: bytes, function: Function, arguments: list[Node]) -> Node:
    """Return the syntax tree node that calls `function` on `arguments`.

    `name` is the function's name. If the module arrays/arithmetic has a vectorized version of it,
    that version is used for numeric columns.
    """
    return lambda frame: apply(name, function, _extend([], arguments, frame), frame.budget)


def chain(first: Node, rest: list[tuple[bytes, Function, Node]]) -> Node:
    """Return the node for a chain of left-associative operators, such as `a + b - c`.

    `first` is the leftmost operand. `rest` holds each operator's name, function and right operand.
    """

    def evaluate(frame: Frame) -> Any:
        result = first(frame)
        for name, function, node in rest:
            result = apply(name, function, _extend([result], [node], frame), frame.budget)
        return result

    return evaluate


def logical(operands: list[Node], *, is_and: bool) -> Node:
    """Return the node that joins operands with `&&` (if `is_and`) or with `||`."""

    def evaluate(frame: Frame) -> Any:
        undecided = columns.row_range(0, frame.length)
        for node in operands:
            frame.budget.check()
            results = column_of(node, frame.select(undecided))
            if not (undecided := take(undecided, where(results, is_and))):
                return float(not is_and)
        if len(undecided) == frame.length:
            return float(is_and)
        return columns.marked(frame.length, undecided, is_and)

    return evaluate


def case(condition: Node, then: Node, otherwise: Node) -> Node:
    """Return the node for `case(condition, then, otherwise)`."""

    def evaluate(frame: Frame) -> Any:
        frame.budget.check()
        tested = column_of(condition, frame)
        true, false = where(tested, True), where(tested, False)
        if not (true and false):
            return (then if true else otherwise)(frame)
        first = column_of(then, frame.select(true))
        both = _extend([first], [lambda rest: column_of(otherwise, rest)], frame.select(false))
        return take(columns.concatenate(both), columns.inverse(true + false))

    return evaluate


def exists(name: bytes) -> Node:
    """Return the node for `exists(@name)`."""

    def evaluate(frame: Frame) -> Any:
        found = frame.read(name)
        if isinstance(found, COLUMN_TYPES):
            return columns.presence(found)
        return float(found is not MISSING)

    return evaluate


def read(name: bytes) -> Node:
    """Return the node for `@name`, which reads a property."""

    def evaluate(frame: Frame) -> Any:
        found = frame.read(name)
        if columns.has_missing(found) if isinstance(found, COLUMN_TYPES) else found is MISSING:
            raise CommandError(
                b"ERR Could not find the value for a parameter name, "
                b"consider using EXISTS if applicable for %b" % shown(name)
            )
        return found

    return evaluate
