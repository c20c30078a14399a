"""The index of a TAG field."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from pyroaring import BitMap

from shards.modules.search.fields.columns import SortKeys, scalars
from shards.modules.search.fields.vocabulary import Vocabulary
from shards.modules.search.fields.words import INDEXED_BYTES_MAX, fold, within_limit
from shards.modules.search.schema.definition import Definition, Field

Prepared = tuple[list[bytes], bytes | None]
"""A parsed TAG field, ready to be indexed: its distinct tags, and its sort key or None."""


def as_text(value: object) -> bytes:
    """Convert a hash field's value, or a JSON string or boolean, to bytes. Raises ValueError."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode(errors="replace")
    if isinstance(value, bool):
        return b"true" if value else b"false"
    raise ValueError("Invalid JSON type: a TAG field needs strings or booleans")


class TagIndex:
    """Finds documents by tag."""

    def __init__(self, field: Field, definition: Definition) -> None:
        self.field = field
        self.vocabulary = Vocabulary(field)
        self.sort_keys = SortKeys()

    def normalize(self, text: bytes) -> bytes:
        """Return a tag in the form in which it is indexed."""
        return text if self.field.case_sensitive else fold(text)

    def prepare(self, values: list[Any]) -> Prepared:
        """Return a field's distinct, normalized tags, and its sort key (None unless SORTABLE).

        Raises ValueError for a JSON number or object.
        """
        field = self.field
        if len(values) == 1 and self._is_one_tag(value := values[0]):
            tag = self.normalize(value)
            return [tag], (value if field.unf else tag) if field.sortable else None
        texts = within_limit([as_text(value) for value in scalars(values)])
        tags = dict.fromkeys(self.normalize(tag) for text in texts for tag in self._split(text))
        if not field.index_empty:
            tags.pop(b"", None)
        sort_key = None
        if field.sortable and texts:
            sort_key = texts[0] if field.unf else self.normalize(texts[0])
        return [] if field.no_index else list(tags), sort_key

    def _split(self, text: bytes) -> Iterable[bytes]:
        """Split a value at the field's separator, and strip the whitespace around each tag.

        If the field has no separator, as is the default for JSON, the whole value is one unstripped
        tag.
        """
        separator = self.field.separator
        return map(bytes.strip, text.split(separator)) if separator else (text,)

    def _is_one_tag(self, value: object) -> bool:
        """Whether a hash value is a single tag that needs no splitting or trimming, as most are."""
        return (
            type(value) is bytes
            and 0 < len(value) == len(value.strip()) <= INDEXED_BYTES_MAX
            and value.find(self.field.separator) < 0
            and not self.field.no_index
        )

    def add(self, doc_id: int, prepared: Prepared) -> None:
        """Index a document's tags and sort key, as returned by `prepare`. O(log N) per tag"""
        tags, sort_key = prepared
        self.vocabulary.add(doc_id, [tags])
        self.sort_keys.set(doc_id, sort_key)

    def remove(self, doc_id: int) -> None:
        """Remove a document. O(log N) per tag"""
        self.vocabulary.remove(doc_id)
        self.sort_keys.set(doc_id, None)

    def tags(self, among: BitMap | None = None) -> list[bytes]:
        """Return the sorted, distinct tags of the documents in `among`, or of all if None. O(N)"""
        return self.vocabulary.texts(among)

    def sort_value(self, doc_id: int) -> bytes | None:
        """Return a document's sort key; None if it has none or the field is not SORTABLE. O(1)"""
        return self.sort_keys.get(doc_id)

    def memory(self) -> int:
        """Return the estimated memory usage in bytes. O(1)"""
        return self.vocabulary.memory() + self.sort_keys.memory()

    def check(self) -> None:
        """Assert the invariants. O(N log N)"""
        self.vocabulary.check()
        self.sort_keys.check()
