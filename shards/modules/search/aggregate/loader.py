"""Loads the fields that an FT.AGGREGATE needs, by column, from the index or from the documents."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from shards.modules.json.path import compile_identifier
from shards.modules.search.aggregate.plan import KEY, Plan
from shards.modules.search.aggregate.table import ALL_FIELDS, KEYS, Name, Table, budget_until
from shards.modules.search.arrays.columns import MISSING, Coded, has_missing, narrowed, to_list
from shards.modules.search.arrays.forms import Column, Rows
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.expressions.nodes import apply
from shards.modules.search.fields.ordering import sort_column
from shards.modules.search.index.documents import find_json
from shards.modules.search.index.keys import hash_column, hash_items
from shards.modules.search.query import content, limits

if TYPE_CHECKING:
    from shards.modules.search.index.access import View


@dataclass(slots=True)
class Loader:
    """Turns the documents that an FT.AGGREGATE matches on a shard into a table.

    The table has a row per document and a column per property. Columns are loaded on demand.
    """

    view: View
    plan: Plan
    distances: Mapping[bytes, Mapping[int, float]]
    budget: Budget

    def table(self, ids: Rows) -> Table:
        """Return a table with a row for each document. Its columns are loaded on demand."""
        keys = Coded(ids, self.view.index.keys, is_borrowed=True)
        return Table(len(ids), {KEYS: keys}, self.budget, self._column)

    def is_indexed(self, name: bytes) -> bool:
        """Whether the field `name` can be read from the index, without opening the documents."""
        definition = self.view.index.definition
        if (field := definition.field(self.plan.loads.get(name, name))) is None:
            return False
        # LOAD needs the exact original value. The index has that only for numbers in hashes.
        if name in self.plan.loads:
            return field.type == "NUMERIC" and not definition.on_json
        return field.type == "NUMERIC" or (field.sortable and field.type != "GEO")

    def _column(self, table: Table, name: Name) -> Column:
        self.budget.check()
        view, plan, ids = self.view, self.plan, table.columns[KEYS].codes
        if isinstance(name, str):
            if not view.index.definition.on_json:
                return self.budget.collect(
                    map(partial(hash_items, view.ctx.keyspace), to_list(table[KEYS]))
                )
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
                column = _either(self._from_all(table, name), to_list(column))
            if view.index.definition.on_json and has_missing(column):  # may be JSON nulls
                values = to_list(column)
                keys = [
                    k for k, v in zip(to_list(table[KEYS]), values, strict=True) if v is MISSING
                ]
                loaded = iter(self._json(keys, source, as_text))
                column = narrowed([next(loaded) if one is MISSING else one for one in values])
        elif source == KEY:
            column = table[KEYS]
        elif view.index.definition.on_json:
            column = narrowed(self._json(to_list(table[KEYS]), source, as_text))
        else:
            field = view.index.definition.field(source)
            column = narrowed(self._hash_field(table, field.identifier if field else source))
        if plan.loads_all and has_missing(column):
            return _either(to_list(column), self._from_all(table, name))
        return column

    def _hash_field(self, table: Table, field: bytes) -> list[Any]:
        keyspace = self.view.ctx.keyspace
        return self.budget.collect(hash_column(keyspace, to_list(table[KEYS]), field, MISSING))

    def _from_all(self, table: Table, name: bytes) -> list[Any]:
        """Return each row's value of the property `name`, as `LOAD *` would set it.

        No other property is loaded.
        """
        if not self.view.index.definition.on_json:
            return self._hash_field(table, name)
        if name != b"$":
            return [MISSING] * table.length
        return [fields.get(name, MISSING) for fields in to_list(table[ALL_FIELDS])]

    def _json(self, keys: list[bytes], source: bytes, as_text: bool) -> list[Any]:
        """Return the value of `source`, an attribute or JSON path, in each key's document.

        Each value is normally the path's first match. With `as_text`, it is a JSON array of all the
        matches, serialized as text.
        """
        field, keyspace = self.view.index.definition.field(source), self.view.ctx.keyspace
        if not (keys and (field or source.startswith(b"$"))):
            return [MISSING] * len(keys)
        path = compile_identifier(field.identifier if field else source)
        is_costly = not all(isinstance(step, str | int) for step in path.steps)
        documents = (
            find_json(keyspace, key) for key in (self._checked(keys) if is_costly else keys)
        )
        texts = self.budget.collect(
            (document and document.text(path, as_text)) or MISSING for document in documents
        )
        if as_text:
            return texts
        return to_list(apply(b"", _json_value, [texts], self.budget))

    def _checked(self, keys: list[bytes]) -> Iterator[bytes]:
        for key in keys:
            self.budget.check()
            yield key


def _json_value(encoded: Any) -> Any:
    text, number = (MISSING, None) if encoded is MISSING else content.decode_json(encoded)
    return text if number is None else number


def _either(preferred: list[Any], others: list[Any]) -> Column:
    pairs = zip(preferred, others, strict=True)
    return narrowed([other if value is MISSING else value for value, other in pairs])


def load_keys(
    view: View, plan: Plan, keys: Iterable[bytes], names: Iterable[Name]
) -> tuple[Rows, dict[Name, Any]]:
    """Load the columns `names` from the documents at `keys`.

    Skip the keys that are not in this shard's index, have expired, or are forbidden to the user.
    Return (the positions in `keys` that were loaded, {name: column}).
    """
    found = {
        at: doc_id
        for at, doc_id in enumerate(map(view.index.ids.get, keys))
        if doc_id is not None and doc_id in view.visible
    }
    deadline = limits.Deadline(0 if plan.may_be_partial() else plan.options.timeout_ms)
    loader = Loader(view, plan, {}, budget_until(deadline, plan.bytes_max))
    return array("I", found), loader.table(array("I", found.values())).export(names)
