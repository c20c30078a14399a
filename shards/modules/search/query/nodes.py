"""Defines the syntax tree of a search query.

In the tree, escapes are already removed, and all parameters except vectors are substituted.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class Node:
    """The base class of query clauses."""

    weight: float = 1.0


@dataclass(slots=True)
class Everything(Node):
    """Matches all documents (`*`) or, with `fields`, those that have any of them (`@field:*`)."""

    fields: tuple[bytes, ...] | None


@dataclass(frozen=True, slots=True)
class Pattern:
    """A prefix, suffix, infix or wildcard pattern.

    `segments` is the pattern split at each `*`, with each part split again at each `?`. For
    example, `a?b*c` gives [[b"a", b"b"], [b"c"]].
    """

    segments: list[list[bytes]]
    is_affix: bool = False
    """Whether it was written without `w'...'`, so that search-min-prefix applies."""


NO_WORD = Pattern([[b""]], is_affix=True)
"""A pattern that matches nothing. It stands for an empty `w''`, or a phrase without words."""


@dataclass(frozen=True, slots=True)
class Fuzzy:
    """A fuzzy term (`%word%`): matches the words within a given Levenshtein distance."""

    word: bytes
    distance: int


@dataclass(slots=True)
class Term(Node):
    """One word of a full-text query, or the words that match a pattern."""

    text: bytes | Pattern | Fuzzy
    fields: tuple[bytes, ...] | None
    """The fields to search, or None for all TEXT fields."""
    verbatim: bool = False
    is_kept: bool = False
    """Whether the term stays in the query even if it is a stop word.

    This is set for parameters and `w'...'`, where dropping the term would remove a filter.
    """


@dataclass(slots=True)
class Intersection(Node):
    """Matches the documents that match all child clauses. This also represents a phrase."""

    children: list[Node]
    slop: int | None = None
    in_order: bool | None = None
    phrase: bool = False


@dataclass(slots=True)
class Union(Node):
    """Matches the documents that match at least one child clause."""

    children: list[Node]


@dataclass(slots=True)
class Negation(Node):
    """`-child`: matches the documents that the child does not match."""

    child: Node


@dataclass(slots=True)
class Optional(Node):
    """`~child`: matches every document, and raises the score of documents that match the child."""

    child: Node


@dataclass(slots=True)
class Tags(Node):
    """`@field:{a | b}`: matches the documents that have one of the tags."""

    field: bytes
    tags: list[bytes | Pattern]


@dataclass(slots=True)
class Range(Node):
    """`@field:[low high]`: matches the numbers within a range.

    Both bounds are inclusive. The parser moves an exclusive bound to the next double.
    """

    field: bytes
    low: float
    high: float


@dataclass(slots=True)
class Radius(Node):
    """`@field:[longitude latitude radius unit]`: matches the positions within a circle."""

    field: bytes
    longitude: float
    latitude: float
    metres: float


@dataclass(slots=True)
class Missing(Node):
    """`ismissing(@field)`: matches the documents that lack the field."""

    field: bytes


@dataclass(slots=True)
class Similarity(Node):
    """The base class of KNN and vector range clauses."""

    field: bytes
    parameter: bytes
    """The name of the query parameter that holds the vector."""
    attributes: dict[str, bytes]
    distance_name: bytes | None = None


@dataclass(slots=True, kw_only=True)
class VectorRange(Similarity):
    """`@field:[VECTOR_RANGE radius $vector]`: matches the vectors within a distance."""

    radius: float


@dataclass(slots=True, kw_only=True)
class Nearest(Similarity):
    """`filter=>[KNN count @field $vector]`: matches the nearest vectors. Only valid as the root."""

    count: int
    filter: Node


def leaves(node: Node) -> Iterator[Node]:
    """Yield a query's innermost clauses in order. Negations and KNN clauses are yielded whole."""
    if isinstance(node, Intersection | Union):
        for child in node.children:
            yield from leaves(child)
    elif isinstance(node, Optional):
        yield from leaves(node.child)
    else:
        yield node
