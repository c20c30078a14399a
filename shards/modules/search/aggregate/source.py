"""A shard's part of a pipeline: loads its matching documents and runs the leading steps."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

import msgpack

from shards.modules.search.aggregate.merge import Part
from shards.modules.search.aggregate.plan import KEY, Plan
from shards.modules.search.aggregate.steps import Arrange, Group, collect
from shards.modules.search.aggregate.values import FEATURES, RANK, TEXTS, Row, set_property
from shards.modules.search.query import content, limits
from shards.modules.search.query.run import Matches

if TYPE_CHECKING:
    from shards.modules.search.index.access import View


def shard_part(view: View, query: bytes, plan: Plan, resp: int) -> bytes:
    """This shard's packed Part. Raises CommandError. O(matches)"""
    found = Matches(view, query, plan.options)
    deadline, definition = found.deadline, view.index.definition
    implied, columns = plan.resolve(
        found.distances, lambda name: name == KEY or definition.field(name) is not None
    )
    rows: Iterable[Any] = _load(view, found, plan, implied)
    done, count, started = 0, 0, None
    # The nearest neighbours and the scores are only known once all shards have answered.
    for step in () if found.knn or plan.adds_scores else plan.steps:
        if isinstance(step, Group):
            started = step.partial(rows, deadline)
            break
        if isinstance(step, Arrange):
            count, started = step.leading(rows, deadline)  # type: ignore[assignment]
            break
        rows = step.run(rows, deadline)
        done += 1
    sent = collect(rows) if started is None else started
    statistics = found.statistics() if plan.adds_scores else None
    packed: bytes = msgpack.packb(
        Part(
            resp,
            deadline.at,
            columns,
            done,
            started is not None,
            sent,
            count,
            found.knn,
            statistics,
        )
    )
    return packed


def _load(view: View, found: Matches, plan: Plan, implied: list[bytes]) -> Iterator[Row]:
    index, dialect = view.index, plan.options.dialect
    loads = {name: source for name, source in plan.loads.items() if name not in found.distances}
    indexed = {}
    for name in implied:
        field = index.definition.field(name)
        if field and (field.type == "NUMERIC" or (field.sortable and field.type != "GEO")):
            indexed[name] = index.fields[name].sort_value
        else:
            loads[name] = name
    if plan.adds_scores and len(found.ids) > limits.RESULTS_MAX:
        raise limits.exceeded("rows", limits.RESULTS_MAX)
    features = found.features(found.ids) if plan.adds_scores else None
    for doc_id in found.ids:
        found.deadline.check()
        row: Row = content.all_fields(view, doc_id, dialect) if plan.loads_all else {}
        row[RANK] = key = index.keys[doc_id]
        for name, sort_value in indexed.items():
            value = sort_value(doc_id)
            if isinstance(value, float) or (value is not None and name not in row):
                row[name] = value
            elif value is None and index.definition.on_json:  # it may be null
                _load_property(view, doc_id, row, name, name, dialect)
        for name, source in loads.items():
            found.deadline.check()
            if source == KEY:
                row[name] = key
            else:
                _load_property(view, doc_id, row, name, source, dialect)
        for name, distances in found.distances.items():
            if doc_id in distances:
                row[name] = distances[doc_id]
        if features is not None:
            row[FEATURES] = features[doc_id]
        yield row


def _load_property(
    view: View, doc_id: int, row: Row, name: bytes, source: bytes, dialect: int
) -> None:
    for value in content.field_value(view, doc_id, source):
        set_property(row, name, value)
    if view.index.definition.on_json and dialect >= content.ARRAY_DIALECT:
        for text in content.field_text(view, doc_id, source, dialect):
            set_property(row.setdefault(TEXTS, {}), name, text)
