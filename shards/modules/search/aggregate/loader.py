"""Reads a pipeline's properties by column, from the index or from the documents."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from shards.modules.search.aggregate.plan import KEY, Plan
from shards.modules.search.aggregate.table import ALL_FIELDS, KEYS, Name, Table, budget_until
from shards.modules.search.arrays.columns import MISSING, Coded, has_missing, narrowed, to_list
from shards.modules.search.arrays.forms import Column, Rows
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.fields.ordering import sort_column
from shards.modules.search.index.keys import hash_column
from shards.modules.search.query import content, limits

if TYPE_CHECKING:
    from shards.modules.search.index.access import View


@dataclass(slots=True)
class Loader:
    """The source of one query's tables on a shard."""

    view: View
    plan: Plan
    distances: Mapping[bytes, Mapping[int, float]]
    budget: Budget

    def table(self, ids: Rows) -> Table:
        """A row for each document, of which nothing is loaded yet."""
        keys = Coded(ids, self.view.index.keys, is_borrowed=True)
        return Table(len(ids), {KEYS: keys}, self.budget, self._column)

    def is_indexed(self, name: bytes) -> bool:
        """Whether a property comes from a sort column. LOAD asks for the original value instead."""
        definition = self.view.index.definition
        if (field := definition.field(self.plan.loads.get(name, name))) is None:
            return False
        if name in self.plan.loads:
            return field.type == "NUMERIC" and not definition.on_json
        return field.type == "NUMERIC" or (field.sortable and field.type != "GEO")

    def _column(self, table: Table, name: Name) -> Column:
        self.budget.check()
        view, plan, ids = self.view, self.plan, table.columns[KEYS].codes
        if isinstance(name, str):
            dialect = plan.options.dialect
            return self.budget.collect(content.all_fields(view, one, dialect) for one in ids)
        as_text = isinstance(name, tuple)
        name = name[0] if isinstance(name, tuple) else name
        source = plan.loads.get(name, name)
        column: Column
        if name in self.distances:
            column = narrowed([self.distances[name].get(one, MISSING) for one in ids])
        elif self.is_indexed(name):
            column = sort_column(view.index.fields[source], ids)
            if plan.loads_all and isinstance(column, Coded):
                column = _either(_from_all(table, name), to_list(column))
            if view.index.definition.on_json and has_missing(column):  # they may be null
                column = self._collect(
                    self._json(one, source, as_text) if value is MISSING else value
                    for one, value in zip(ids, to_list(column), strict=True)
                )
        elif source == KEY:
            column = table[KEYS]
        elif view.index.definition.on_json:
            column = self._collect(self._json(one, source, as_text) for one in ids)
        else:
            field, keys = view.index.definition.field(source), to_list(table[KEYS])
            identifier = field.identifier if field else source
            column = self._collect(hash_column(view.ctx.keyspace, keys, identifier, MISSING))
        if plan.loads_all and has_missing(column):
            return _either(to_list(column), _from_all(table, name))
        return column

    def _collect(self, values: Iterable[Any]) -> Column:
        return narrowed(self.budget.collect(values))

    def _json(self, doc_id: int, source: bytes, as_text: bool) -> Any:
        found: list[Any] = (
            content.field_text(self.view, doc_id, source, self.plan.options.dialect)
            if as_text
            else content.field_value(self.view, doc_id, source)
        )
        return found[0] if found else MISSING


def _from_all(table: Table, name: bytes) -> list[Any]:
    return [fields.get(name, MISSING) for fields in to_list(table[ALL_FIELDS])]


def _either(preferred: list[Any], others: list[Any]) -> Column:
    pairs = zip(preferred, others, strict=True)
    return narrowed([other if value is MISSING else value for value, other in pairs])


def load_keys(
    view: View, plan: Plan, keys: Iterable[bytes], names: Iterable[Name]
) -> tuple[Rows, dict[Name, Any]]:
    """The positions of the keys that are visible on this shard, and some columns for those."""
    found = {
        at: doc_id
        for at, doc_id in enumerate(map(view.index.ids.get, keys))
        if doc_id is not None and doc_id in view.visible
    }
    loader = Loader(view, plan, {}, budget_until(limits.Deadline(plan.options.timeout_ms)))
    return array("I", found), loader.table(array("I", found.values())).export(names)
