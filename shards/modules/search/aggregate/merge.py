"""Finishes a pipeline from the shards' parts. Runs in a worker, without NumPy."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgpack

from protocol.reply import Reply
from shards.modules.search.aggregate.plan import SCORE, Plan
from shards.modules.search.aggregate.steps import Arrange, Filter, Group, collect
from shards.modules.search.aggregate.values import FEATURES, RANK, TEXTS, Row, Value, text
from shards.modules.search.query.limits import Deadline
from shards.modules.search.query.scoring import Scorer


class Part(NamedTuple):
    """One shard's share. It has run the first `steps_done` steps."""

    resp: int
    deadline: float
    columns: Sequence[bytes]
    steps_done: int
    is_started: bool
    """Whether it has also begun the next step: `rows` are then leading rows or partial groups."""
    rows: Sequence[Any]
    row_count: int
    """Before it dropped the rows that cannot be among the leading ones."""
    knn: tuple[int, bytes] | None
    statistics: Any


class Result(NamedTuple):
    """The final rows, each as a flat list of names and values."""

    total: int
    rows: list[Any]


def unpack(packed: bytes | memoryview) -> Part:
    """What a shard has sent."""
    return Part(*msgpack.unpackb(packed, use_list=False))


def finish(plan: Plan, parts: list[Part]) -> Result:
    """Run the rest of the pipeline. Raises CommandError."""
    first = parts[0]
    deadline = Deadline(0)
    deadline.at = min(part.deadline for part in parts)
    received = [row for part in parts for row in part.rows]
    steps = plan.steps[first.steps_done :]
    total = None
    rows: list[Row]
    if first.is_started and isinstance(steps[0], Group):
        rows = collect(steps.pop(0).finish(received, deadline))  # type: ignore[union-attr]
    else:
        rows = _documents(plan, parts, received, deadline)
        total = sum(part.row_count for part in parts) if first.is_started else None
    for step in steps:
        if isinstance(step, Arrange):
            total = len(rows) if total is None else total
            rows = _ranked(step.leading(rows, deadline)[1][step.start :])
        elif isinstance(step, Group):
            rows = collect(step.finish(step.partial(rows, deadline), deadline))
        else:
            rows = collect(step.run(rows, deadline))
        if isinstance(step, Group | Filter):
            total = None
    columns = dict.fromkeys(first.columns)
    shown = []
    for row in rows:
        deadline.check()
        shown.append(_flatten(row, columns))
    return Result(len(rows) if total is None else total, shown)


def _documents(plan: Plan, parts: list[Part], rows: list[Row], deadline: Deadline) -> list[Row]:
    """The shards' rows by key or, with KNN, the nearest by distance."""
    rows.sort(key=lambda row: row[RANK])
    if knn := parts[0].knn:
        count, name = knn
        rows.sort(key=lambda row: row[name])
        del rows[count:]
    if plan.adds_scores:
        options = plan.options
        scorer = Scorer(options.scorer, [part.statistics for part in parts], options.tanh_factor)
        for row in rows:
            deadline.check()
            row[SCORE] = scorer(row.pop(FEATURES))
    return _ranked(collect(rows))


def _ranked(rows: list[Row]) -> list[Row]:
    for rank, row in enumerate(rows):
        row[RANK] = rank
    return rows


def _flatten(row: Row, columns: dict[bytes, None]) -> list[Any]:
    """Named properties come first, and then the others of LOAD *."""
    row.update(row.pop(TEXTS, ()))
    del row[RANK]
    flat: list[Any] = []
    for name in columns:
        if name in row:
            flat += name, _shown(row.pop(name))
    for name, value in row.items():
        flat += name, _shown(value)
    return flat


def _shown(value: Value) -> Any:
    if isinstance(value, tuple):
        return [_shown(element) for element in value]
    return None if value is None else text(value)


def write_result(reply: Reply, result: Result) -> None:
    """Write rows as FT.AGGREGATE returns them."""
    if reply.resp == 2:
        _write(reply, [result.total, *result.rows])
        return
    reply.raw(b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n")
    reply.array(len(result.rows))
    for row in result.rows:
        reply.raw(b"%2\r\n+extra_attributes\r\n")
        reply.map(len(row) // 2)
        for element in row:
            _write(reply, element)
        reply.raw(b"+values\r\n*0\r\n")
    reply.raw(b"+total_results\r\n:%d\r\n+warning\r\n*0\r\n" % result.total)


def _write(reply: Reply, value: Any) -> None:
    if isinstance(value, list):
        reply.array(len(value))
        for element in value:
            _write(reply, element)
    elif isinstance(value, int):
        reply.integer(value)
    else:
        reply.bulk_or_null(value)
