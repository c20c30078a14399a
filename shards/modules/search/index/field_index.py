"""Defines the interface for indexing one field, and picks the class for each field type."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, Protocol

if TYPE_CHECKING:
    from shards.modules.search.schema.definition import Definition, Field

# Imported on first use, so that an index loads only the libraries of its own field types.
IMPLEMENTATIONS: Final = {
    "TAG": ("fields.tag", "TagIndex"),
    "NUMERIC": ("fields.numeric", "NumericIndex"),
    "GEO": ("fields.geo", "GeoIndex"),
    "TEXT": ("fields.text", "TextIndex"),
    "VECTOR": ("vectors.field", "VectorIndex"),
}


class FieldIndex(Protocol):
    """The index of one field's values, by document ID. IDs are small, and reused after `remove`.

    An implementation may also have `work() -> bool`, which does a short step of background work and
    returns whether more remains.
    """

    def prepare(self, values: list[Any]) -> Any:
        """Parse a document's values for this field into the input for `add`, changing nothing.

        `values` holds a hash field's value, or a JSON path's matches. Return None if there is
        nothing to index. Raise ValueError or CommandError to reject the whole document.
        """

    def add(self, doc_id: int, prepared: Any) -> None:
        """Index the result of `prepare` under `doc_id`, which must not be in this index yet."""

    def remove(self, doc_id: int) -> None:
        """Remove a previously added document from this field's index."""

    def sort_value(self, doc_id: int) -> Any:
        """Return the value that SORTBY compares, or None if the document lacks the field."""

    def memory(self) -> int:
        """Return the estimated memory usage in bytes. O(1)"""

    def check(self) -> None:
        """Raise AssertionError on a broken invariant."""


@cache
def _implementation(field_type: str) -> Any:
    module, name = IMPLEMENTATIONS[field_type]
    return getattr(import_module(f"shards.modules.search.{module}"), name)


def create_field_index(field: Field, definition: Definition) -> FieldIndex:
    factory = _implementation(field.type)
    created: FieldIndex = factory(field.vector) if field.vector else factory(field, definition)
    return created
