"""The index of a TEXT field."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from shards.modules.search.fields.columns import SortKeys, scalars
from shards.modules.search.fields.vocabulary import Vocabulary
from shards.modules.search.fields.words import fold, tokenize, within_limit
from shards.modules.search.schema.definition import Definition, Field

Prepared = tuple[list[list[bytes]], str, bytes | None]
"""A parsed TEXT field, ready to be indexed: each value's words, the language and the sort key."""


def as_text(value: object) -> bytes:
    """Convert a hash field's value or a JSON string to bytes. Raises ValueError."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode(errors="replace")
    raise ValueError("Invalid JSON type: a TEXT field needs strings")


@lru_cache(maxsize=1)
def encoded(words: frozenset[str]) -> frozenset[bytes]:
    """Encode stop words as bytes. The result is cached, so that fields share one set."""
    return frozenset(word.encode(errors="surrogateescape") for word in words)


class TextIndex:
    """Indexes the words of a TEXT field, with their frequencies and their order.

    With INDEXEMPTY, an empty value is indexed as the word b"".
    """

    def __init__(self, field: Field, definition: Definition) -> None:
        self.field = field
        self.language = definition.language
        stop_words = encoded(definition.stop_words)
        self.vocabulary = Vocabulary(field, stop_words, not definition.no_frequencies)
        self.sort_keys = SortKeys()

    def prepare(self, values: list[Any], language: str | None = None) -> Prepared:
        """Split a document's values for this field into words, and return the input for `add`.

        `language` overrides the index's default. Raises ValueError if the values are not strings,
        or are too large.
        """
        field = self.field
        texts = within_limit([as_text(value) for value in scalars(values)])
        sort_key = None
        if field.sortable and texts:
            sort_key = texts[0] if field.unf else fold(texts[0])
        if field.no_index:
            texts = []
        words = [tokenize(text) if text else [b""] for text in texts if text or field.index_empty]
        return words, language or self.language, sort_key

    def add(self, doc_id: int, prepared: Prepared) -> None:
        """Index a document. O(log N) per word"""
        words, language, sort_key = prepared
        self.vocabulary.add(doc_id, words, language)
        self.sort_keys.set(doc_id, sort_key)

    def remove(self, doc_id: int) -> None:
        """Remove a document. O(log N) per word"""
        self.vocabulary.remove(doc_id)
        self.sort_keys.set(doc_id, None)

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
