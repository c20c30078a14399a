"""Merges the shards' partial FT.AGGREGATE results, and runs the remaining pipeline steps.

This code runs in a worker (a process that holds client connections), so it does not use NumPy.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from protocol.reply import Reply
from shards.modules.search.aggregate.plan import SCORE, Plan
from shards.modules.search.aggregate.steps import Arrange, Filter, Group, Groups, Step
from shards.modules.search.aggregate.table import (
    ALL_FIELDS,
    FEATURES,
    RANK,
    Name,
    Table,
    budget_until,
    imported,
    joined,
    restored,
)
from shards.modules.search.aggregate.writer import write_rows
from shards.modules.search.arrays.columns import narrowed
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.query.limits import (
    TIMED_OUT,
    Deadline,
    QueryTimeoutError,
    closing_entries,
)
from shards.modules.search.query.scoring import Scorer


class Request(NamedTuple):
    """The parameters that a worker sends to the shards along with an FT.AGGREGATE command."""

    statistics: Any = None
    """Every shard's scoring statistics. If None, scores are computed later, in the merge."""
    loads_late: bool = False
    """Whether to leave out the properties that only the reply needs, to be loaded after paging."""
    page_rows: int = 0
    """For a cursor: if the query can resume after a key, send only this many rows."""
    after: bytes | None = None


class Part(NamedTuple):
    """One shard's partial result of an FT.AGGREGATE, which the worker merges with the others."""

    resp: int
    deadline: float
    outputs: dict[Name, Name]
    steps_done: int
    """How many steps of the pipeline the shard has run."""
    is_grouped: bool
    """Whether the next step is a GROUPBY, so that the shard has sent groups instead of rows."""
    is_page: bool
    """Whether the shard has sent only enough rows for one cursor page, the first by key name."""
    row_count: int
    """The shard's row count before it dropped the rows that cannot be on the requested page."""
    length: int
    columns: Any
    """The result of `Table.export` or, if `is_grouped`, the group keys and each reducer's state."""
    knn: tuple[int, bytes] | None
    statistics: Any
    warning: bytes


class Result(NamedTuple):
    """The final rows of an aggregation, in order, with the total and field names for its reply."""

    total: int
    """The number of results that the reply reports. LIMIT does not reduce it."""
    table: Table
    outputs: dict[Name, Name]
    """Maps each field name in the reply to the column of `table` that holds its values."""
    warnings: Sequence[bytes] = ()


def finish(
    plan: Plan, received: Iterable[Sequence[Any]], *, may_be_partial: bool = False
) -> Result:
    """Merge the shards' partial results, and run the rest of the pipeline. Raises CommandError.

    With `may_be_partial`, a timeout gives an empty result with a warning instead of an error.
    """
    parts, deadline = [Part(*part) for part in received], Deadline(plan.options.timeout_ms)
    budget, warnings = budget_until(deadline), [part.warning for part in parts]
    # With partial results, the merge gets a fresh timeout, so that one slow shard does not cause
    # the other shards' rows to be discarded.
    if not may_be_partial:
        deadline.at = min(part.deadline for part in parts)
    try:
        return Result(*_merged(plan, parts, budget)[:3], warnings)
    except QueryTimeoutError:
        if not may_be_partial:
            raise
        return Result(0, Table(0, {}, budget), {}, [TIMED_OUT])
    finally:
        if may_be_partial:
            deadline.at = math.inf  # do not time out while writing the reply


def _merged(plan: Plan, parts: list[Part], budget: Budget) -> Result:
    first = parts[0]
    steps = plan.steps[first.steps_done :]
    if first.is_grouped:
        group = steps.pop(0)
        assert isinstance(group, Group)
        table = group.finish(group.merge([_groups(part) for part in parts], budget), budget)
        return run_steps(Result(table.length, table, first.outputs), steps)
    table = joined([imported(part.length, part.columns, budget) for part in parts])
    total = sum(part.row_count for part in parts)
    if first.knn:
        table = Arrange([(first.knn[1], False)], end=first.knn[0]).run(table)
        total = table.length
    if FEATURES in table.columns:
        options = plan.options
        scorer = Scorer(options.scorer, [part.statistics for part in parts], options.tanh_factor)
        scores = map(float, map(scorer, table.columns.pop(FEATURES)))
        table[SCORE] = narrowed(budget.collect(scores))
    return run_steps(Result(total, table, first.outputs), steps)


def _groups(part: Part) -> Groups:
    keys, *states = ([*map(restored, columns)] for columns in part.columns)
    return Groups(part.length, keys, states)


def run_steps(start: Result, steps: Iterable[Step]) -> Result:
    """Run `steps` on the rows of `start`, and return the new Result.

    GROUPBY and FILTER set `Result.total` to the new row count. SORTBY and LIMIT leave it unchanged.
    """
    total, table, outputs, _ = start
    for step in steps:
        table = step.run(table)
        if isinstance(step, Group | Filter):
            total = table.length
    return Result(total, table if RANK in table.columns else Arrange().run(table), outputs)


def write_maps(
    reply: Reply, result: Result, before: bytes = b"", after: bytes = b""
) -> Sequence[int]:
    """Write each row of `result` to `reply` as a RESP map.

    `before` and `after` are raw RESP to write before and after every map. Return the byte offsets
    of the row boundaries in the reply.
    """
    table = result.table
    columns = table.export(result.outputs.values())
    named = {name: columns[source] for name, source in result.outputs.items()}
    others = named.pop(ALL_FIELDS, None)
    return write_rows(reply, table.length, named, others, before, after, table.budget.check)


def write_results(reply: Reply, result: Result) -> Sequence[int]:
    """Write the rows of `result` in FT.AGGREGATE's format. Raises CommandError.

    Return the byte offset in `reply` at which each row starts, followed by the end offset.
    """
    if reply.resp == 2:
        return write_maps(reply, result)
    return write_maps(reply, result, b"%2\r\n+extra_attributes\r\n", b"+values\r\n*0\r\n")


def frame(resp: int, rows: int, total: int, warnings: Sequence[bytes] = ()) -> tuple[bytes, bytes]:
    """Return the RESP bytes that go before and after the rows in an FT.AGGREGATE reply.

    `rows` is the number of rows in the reply, and `total` the result count to report.
    """
    if resp == 2:
        return b"*%d\r\n:%d\r\n" % (1 + rows, total), b""
    head = b"%%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n*%d\r\n" % rows
    return head, closing_entries(total, warnings)


def encode(result: Result, resp: int) -> bytes:
    """Encode a result as the complete reply of FT.AGGREGATE. Raises CommandError."""
    head, tail = frame(resp, result.table.length, result.total, result.warnings)
    reply = Reply(resp)
    reply.raw(head)
    write_results(reply, result)
    reply.raw(tail)
    return reply.take()
