"""The index of a TAG field."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from pyroaring import BitMap

from shards.modules.search.fields.columns import POINTER_BYTES, SortKeys, put, scalars
from shards.modules.search.fields.vocabulary import Term, Vocabulary
from shards.modules.search.fields.words import fold, within_limit
from shards.modules.search.schema.definition import Definition, Field

Prepared = tuple[list[bytes], bytes | None]
"""The distinct tags, and the sort key."""
TUPLE_BYTES = 48


def as_text(value: object) -> bytes:
    """A hash value, or a JSON string or boolean."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode(errors="replace")
    if isinstance(value, bool):
        return b"true" if value else b"false"
    raise ValueError("Invalid JSON type: a TAG field needs strings or booleans")


class TagIndex:
    """`vocabulary` finds documents by tag, and `forward` finds tags by document."""

    def __init__(self, field: Field, definition: Definition) -> None:
        self.field = field
        self.vocabulary: Vocabulary[Term] = Vocabulary()
        self.forward: list[Term | tuple[Term, ...] | None] = []
        self.sort_keys = SortKeys()
        self.tuples_size = 0

    def normalize(self, text: bytes) -> bytes:
        """A tag as it is indexed."""
        return text if self.field.case_sensitive else fold(text)

    def prepare(self, values: list[Any]) -> Prepared:
        """Split values into tags. Raises ValueError for a JSON number or object."""
        field = self.field
        texts = within_limit([as_text(value) for value in scalars(values)])
        tags = dict.fromkeys(
            self.normalize(tag.strip())
            for text in texts
            for tag in (text.split(field.separator) if field.separator else (text,))
        )
        if not field.index_empty:
            tags.pop(b"", None)
        sort_key = None
        if field.sortable and texts:
            sort_key = texts[0] if field.unf else self.normalize(texts[0])
        return [] if field.no_index else list(tags), sort_key

    def add(self, doc_id: int, prepared: Prepared) -> None:
        """O(log N) per tag"""
        tags, sort_key = prepared
        known = self.vocabulary.terms
        terms = [known.get(tag) or Term(tag) for tag in tags]
        for term in terms:
            self.vocabulary.link(term, doc_id)
        put(self.forward, doc_id, terms[0] if len(terms) == 1 else tuple(terms))
        if len(terms) > 1:
            self.tuples_size += TUPLE_BYTES + POINTER_BYTES * len(terms)
        self.sort_keys.set(doc_id, sort_key)

    def remove(self, doc_id: int) -> None:
        """O(log N) per tag"""
        terms = self._terms(doc_id)
        for term in terms:
            self.vocabulary.unlink(term, doc_id)
        self.forward[doc_id] = None
        if len(terms) > 1:
            self.tuples_size -= TUPLE_BYTES + POINTER_BYTES * len(terms)
        self.sort_keys.set(doc_id, None)

    def _terms(self, doc_id: int) -> tuple[Term, ...]:
        terms = self.forward[doc_id]
        return (terms,) if isinstance(terms, Term) else terms or ()

    def sort_value(self, doc_id: int) -> bytes | None:
        """The value of a SORTABLE field. O(1)"""
        return self.sort_keys.get(doc_id)

    def memory(self) -> int:
        """Estimated bytes. O(1)"""
        forward = POINTER_BYTES * len(self.forward) + self.tuples_size
        return forward + self.vocabulary.memory() + self.sort_keys.memory()

    def check(self) -> None:
        """Assert the invariants. O(N)"""
        expected: dict[bytes, BitMap] = defaultdict(BitMap)
        for doc_id in range(len(self.forward)):
            for term in self._terms(doc_id):
                assert self.vocabulary.terms[term.text] is term
                expected[term.text].add(doc_id)
        self.vocabulary.check(expected)
