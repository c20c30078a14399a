"""An index's definition, as declared by FT.CREATE and FT.ALTER."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from shards.modules.search.expressions.parser import Expression
    from shards.modules.search.vectors.params import VectorParams

FieldType = Literal["TAG", "NUMERIC", "GEO", "TEXT", "VECTOR"]

INDEX_BYTES: Final = 6000
FIELD_BYTES: Final = 2000
VECTOR_FIELD_BYTES: Final = 4500  # in addition, for its arrays, queues and bitmaps
WORD_BYTES: Final = 200
DEFAULT_LANGUAGE: Final = "english"
DEFAULT_SCORE_FIELD: Final = b"__score"
LANGUAGES: Final = frozenset(
    """arabic armenian basque catalan danish dutch english finnish french german greek hindi
    hungarian indonesian irish italian lithuanian nepali norwegian portuguese romanian russian
    serbian spanish swedish tamil turkish yiddish""".split()  # noqa: SIM905
)
DEFAULT_STOP_WORDS: Final = frozenset(
    """a an and are as at be but by for if in into is it no not of on or such that the their then
    there these they this to was will with""".split()  # noqa: SIM905
)


def compile_filter(source: bytes) -> Expression:
    """Compile an index's FILTER expression. Raises CommandError."""
    from shards.modules.search.expressions.parser import Expression

    return Expression(source, {}, lenient=True)


@dataclass(frozen=True)
class Field:
    """One field of a search index, as declared in the SCHEMA of FT.CREATE or FT.ALTER."""

    identifier: bytes
    """The hash field or JSON path that holds the value."""
    name: bytes
    """The name used in queries."""
    type: FieldType
    sortable: bool = False
    unf: bool = False
    no_index: bool = False
    no_stem: bool = False
    weight: float = 1.0
    separator: bytes = b""
    """The character that splits a TAG field's value into tags; empty if the value is not split."""
    case_sensitive: bool = False
    suffix_trie: bool = False
    index_empty: bool = False
    index_missing: bool = False
    vector: VectorParams | None = None


@dataclass(frozen=True)
class Definition:
    """The definition of a search index: the keys that it covers, its fields and its options."""

    name: bytes
    fields: tuple[Field, ...] = ()
    on_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    language: str = DEFAULT_LANGUAGE
    score: float = 1.0
    score_field: bytes | None = None
    stopwords: tuple[bytes, ...] | None = None
    """The STOPWORDS as given in FT.CREATE, or None for the default list."""
    max_text_fields: bool = False
    no_offsets: bool = False
    no_highlight: bool = False
    no_fields: bool = False
    no_frequencies: bool = False
    language_field: bytes | None = None
    filter: bytes | None = None
    """The FILTER expression that a key must satisfy to be indexed."""
    idle_seconds_max: int | None = None
    """TEMPORARY: the index is dropped with its documents after this long without use."""
    skips_initial_scan: bool = dataclasses.field(default=False, compare=False)
    """SKIPINITIALSCAN. It affects only the index's creation, and is not persisted."""

    @cached_property
    def stop_words(self) -> frozenset[str]:
        """The words that are neither indexed nor searched for, in lower case."""
        if self.stopwords is None:
            return DEFAULT_STOP_WORDS
        return frozenset(word.decode(errors="replace").lower() for word in self.stopwords)

    @cached_property
    def memory(self) -> int:
        """An estimate of the bytes that an index takes before it has any documents."""
        words = *self.prefixes, *(self.stopwords or ()), self.name, self.filter or b""
        fields = sum(FIELD_BYTES + len(field.identifier) + len(field.name) for field in self.fields)
        fields += VECTOR_FIELD_BYTES * sum(field.type == "VECTOR" for field in self.fields)
        return INDEX_BYTES + sum(WORD_BYTES + len(word) for word in words) + fields

    @cached_property
    def _by_name(self) -> dict[bytes, Field]:
        return {field.name: field for field in self.fields}

    def field(self, name: bytes) -> Field | None:
        """Return the field that queries call `name`, or None if there is none. O(1)"""
        return self._by_name.get(name)

    @cached_property
    def identifiers(self) -> frozenset[bytes]:
        """The hash fields or JSON paths that indexing reads."""
        special = filter(None, (self.score_identifier, self.language_field))
        return frozenset((*special, *(field.identifier for field in self.fields)))

    @cached_property
    def condition(self) -> Expression | None:
        """The index's compiled FILTER expression, or None if it has no filter."""
        return None if self.filter is None else compile_filter(self.filter)

    @cached_property
    def filter_inputs(self) -> dict[bytes, bytes]:
        """The hash field or JSON path that each `@name` in the FILTER expression reads."""
        inputs = {}
        for name in self.condition.properties if self.condition else ():
            if (field := self.field(name)) is not None:
                inputs[name] = field.identifier
            elif not self.on_json:  # a hash field can be used without being in the schema
                inputs[name] = name
        return inputs

    @cached_property
    def nullable(self) -> frozenset[bytes]:
        """The JSON paths of the non-vector INDEXMISSING fields.

        At these paths, `ismissing` must distinguish a JSON null from a missing value.
        """
        paths = frozenset(field.identifier for field in self.fields if field.index_missing)
        return paths - {field.identifier for field in self.fields if field.vector}

    @cached_property
    def score_identifier(self) -> bytes | None:
        """The hash field or JSON path in which a document may hold its own score.

        This is None for a JSON index without a SCORE_FIELD.
        """
        return self.score_field or (None if self.on_json else DEFAULT_SCORE_FIELD)
