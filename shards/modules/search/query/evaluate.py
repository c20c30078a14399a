"""Finds the documents of one shard that match a syntax tree.

Each clause is evaluated among the documents that are still possible, so an intersection costs
about as much as its most selective child. No clause is skipped when none remain: every shard must
raise the same errors and find the same terms to score.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar

from pyroaring import BitMap

from protocol.errors import CommandError
from shards.modules.search.fields.vocabulary import documents
from shards.modules.search.fields.words import fold, stem
from shards.modules.search.query import nodes
from shards.modules.search.query.limits import (
    EXPANSIONS_MAX,
    SCORED_FILTERS_MAX,
    Deadline,
    exceeded,
)
from shards.modules.search.query.positions import Words, close_together
from shards.modules.search.query.scanner import shown

if TYPE_CHECKING:
    from shards.modules.search.fields.text import TextIndex, Word
    from shards.modules.search.index.index import Index
    from shards.modules.search.query.options import QueryOptions
    from shards.modules.search.schema.definition import Field

T = TypeVar("T")
NEEDS_INDEX_EMPTY = (
    b"Use `INDEXEMPTY` in field creation in order to index and query for empty strings"
)


@dataclass(slots=True)
class Match:
    """An evaluated clause. `ids` may be shared, and must not be changed."""

    node: nodes.Node
    ids: BitMap
    children: list[Match] = field(default_factory=list)
    """The clauses that contribute to the score."""
    words: Words = field(default_factory=dict)
    """For a term: what it matches."""

    def terms(self) -> Iterator[Match]:
        """The full-text terms that are not negated, in query order."""
        if isinstance(self.node, nodes.Term):
            yield self
        for child in self.children:
            yield from child.terms()

    def all_words(self) -> Words:
        """What any of the terms matches."""
        merged: Words = {}
        for term in self.terms():
            for text_field, words in term.words.items():
                merged.setdefault(text_field, []).extend(words)
        return merged

    def has_positions(self) -> bool:
        """Whether every matching document contains one of the terms."""
        if isinstance(self.node, nodes.Union):
            return all(child.has_positions() for child in self.children)
        if isinstance(self.node, nodes.Intersection):
            return any(child.has_positions() for child in self.children)
        return isinstance(self.node, nodes.Term)


def expansions(terms: Iterable[T]) -> list[T]:
    """What a pattern matches, within the limit."""
    found = list(islice(terms, EXPANSIONS_MAX + 1))
    if len(found) > EXPANSIONS_MAX:
        raise exceeded("expansions of a pattern", EXPANSIONS_MAX)
    return found


def folded(pattern: nodes.Pattern) -> list[list[bytes]]:
    """A pattern's segments in lower case."""
    return [[fold(literal) for literal in segment] for segment in pattern.segments]


class Evaluator:
    """Evaluates one query."""

    def __init__(self, index: Index, options: QueryOptions, deadline: Deadline) -> None:
        self.index = index
        self.options = options
        self.deadline = deadline
        self.distances: dict[bytes, dict[int, float]] = {}
        self.scored_filters: set[int] = set()
        """The `id` of each clause that adds to the score, other than full-text terms."""
        self.text_fields: list[TextIndex] = [
            index.fields[declared.name]
            for declared in index.definition.fields
            if declared.type == "TEXT"
        ]
        for name in options.in_fields or ():
            self.declared(name, "TEXT")

    def declared(self, name: bytes, kind: str | None = None) -> Field:
        """A field of the schema, which must have the given type."""
        if (declared := self.index.definition.field(name)) is None:
            raise CommandError(b"Unknown field '%b'" % shown(name))
        if kind and declared.type != kind:
            raise CommandError(
                b"Syntax error: expected a %b field, but '%b' is %b"
                % (kind.encode(), shown(name), declared.type.encode())
            )
        return declared

    def field_index(self, name: bytes, kind: str) -> Any:
        """The index of a field, which must have the given type."""
        return self.index.fields[self.declared(name, kind).name]

    def yield_distances(self, name: bytes, distances: dict[int, float]) -> None:
        """Make distances available to RETURN and SORTBY."""
        if self.index.definition.field(name) is not None:
            raise CommandError(b"Property `%b` already exists in schema" % shown(name))
        if name in self.distances:
            raise CommandError(b"Property `%b` specified more than once" % shown(name))
        self.distances[name] = distances

    def score_filters(self, root: nodes.Node) -> None:
        """Choose the filters to score, before evaluating them. BM25STD ignores ranges."""
        kinds: tuple[type[nodes.Node], ...] = (nodes.Tags, nodes.Everything)
        if not self.options.scorer.startswith("BM25STD"):
            kinds += (nodes.Range, nodes.Radius)
        filters = (id(node) for node in nodes.leaves(root) if isinstance(node, kinds))
        self.scored_filters = set(islice(filters, SCORED_FILTERS_MAX))

    def _is_scored(self, match: Match) -> bool:
        if isinstance(match.node, nodes.Term) or id(match.node) in self.scored_filters:
            return True
        return any(map(self._is_scored, match.children))

    def _for_scoring(self, match: Match) -> Match:
        """Drop the ids of an unscored clause, so that a query does not pile up bitmaps."""
        return match if self._is_scored(match) else Match(match.node, BitMap())

    def evaluate(self, node: nodes.Node, among: BitMap) -> Match | None:
        """The documents of `among` that match; None for a clause that has only stop words."""
        self.deadline.check()
        match node:
            case nodes.Term():
                return self._term(node, among)
            case nodes.Intersection():
                return self._intersection(node, among)
            case nodes.Union():
                return self._union(node, among)
            case nodes.Negation():
                child = self.evaluate(node.child, among)
                return child and Match(node, among - child.ids)
            case nodes.Optional():
                child = self.evaluate(node.child, among)
                return child and Match(node, among, [child])
        return Match(node, self._filter(node, among))

    def _filter(self, node: nodes.Node, among: BitMap) -> BitMap:
        found: BitMap = among
        match node:
            case nodes.Tags():
                found = self._tags(node, among)
            case nodes.Range():
                found = self.field_index(node.field, "NUMERIC").between(node.low, node.high, among)
            case nodes.Radius():
                found = self.field_index(node.field, "GEO").near(
                    (node.longitude, node.latitude), node.metres, among, self.deadline.check
                )
            case nodes.Missing():
                if not self.declared(node.field).index_missing:
                    raise CommandError(
                        b"'ismissing' requires field '%b' to be defined with 'INDEXMISSING'"
                        % shown(node.field)
                    )
                return among - self.index.present[node.field]
            case nodes.VectorRange():
                distances = self.field_index(node.field, "VECTOR").within(
                    node.vector, node.radius, self.allowed(among), self.deadline, node.attributes
                )
                if node.distance_name is not None:
                    self.yield_distances(node.distance_name, distances)
                found = BitMap(distances)
            case nodes.Everything(fields=tuple(names)):
                present = (self.index.present[self.declared(name).name] for name in names)
                return BitMap().union(*(ids & among for ids in present))
            case _:
                return among
        return BitMap() if self.declared(node.field).no_index else found

    def allowed(self, among: BitMap) -> BitMap | None:
        """A subset of the documents as a vector index takes it: None if it has them all."""
        return None if len(among) == len(self.index.live) else among

    def _tags(self, node: nodes.Tags, among: BitMap) -> BitMap:
        tags = self.field_index(node.field, "TAG")
        found = documents(self.literal_tags(node), among)
        for tag in node.tags:
            if isinstance(tag, nodes.Pattern):
                found |= documents(self.matching_tags(node.field, tag), among)
            elif not tag and not tags.field.index_empty:
                raise CommandError(NEEDS_INDEX_EMPTY)
        return found

    def matching_tags(self, name: bytes, pattern: nodes.Pattern) -> list[Any]:
        """The tags of a field that match a pattern, in order."""
        self.deadline.check()
        tags = self.field_index(name, "TAG")
        segments = pattern.segments if tags.field.case_sensitive else folded(pattern)
        return expansions(tags.vocabulary.matching(segments, self.deadline.check))

    def literal_tags(self, node: nodes.Tags) -> list[Any]:
        """The existing tags that a clause spells out, in order."""
        tags = self.field_index(node.field, "TAG")
        texts = {tags.normalize(tag) for tag in node.tags if isinstance(tag, bytes)}
        return [term for text in sorted(texts) for term in tags.vocabulary.exact(text)]

    def _estimate(self, node: nodes.Node) -> int:
        """Orders an intersection's children: by size if that is cheap to know, else by cost."""
        total = len(self.index.live)
        match node:
            case nodes.Tags():
                return sum(term.count() for term in self.literal_tags(node))
            case nodes.Range():
                pairs = self.field_index(node.field, "NUMERIC").pairs
                return int(pairs.estimate(node.low, node.high))
            case nodes.Term():
                return 0  # its cost hardly depends on what came before
            case nodes.Union():
                return sum(map(self._estimate, node.children))
            case nodes.Intersection():
                return min(map(self._estimate, node.children))
            case nodes.VectorRange():
                return total * 2
        return total

    def _union(self, node: nodes.Union, among: BitMap) -> Match | None:
        ids, children = BitMap(), []
        for child in node.children:
            if (found := self.evaluate(child, among)) is not None:
                ids |= found.ids
                children.append(self._for_scoring(found))
        return Match(node, ids, children) if children else None

    def _intersection(self, node: nodes.Intersection, among: BitMap) -> Match | None:
        matches = {}
        for at in sorted(range(len(node.children)), key=lambda i: self._estimate(node.children[i])):
            if (found := self.evaluate(node.children[at], among)) is not None:
                matches[at], among = self._for_scoring(found), found.ids
        children = [matches[at] for at in sorted(matches)]
        slop = self.options.slop if node.slop is None else node.slop
        in_order = self.options.in_order if node.in_order is None else node.in_order
        if (slop >= 0 or in_order) and self.index.definition.no_offsets and len(children) > 1:
            raise CommandError(b"ERR Phrases, SLOP and INORDER need an index without NOOFFSETS")
        if among and (slop >= 0 or in_order):
            parts = [child.all_words() for child in children if child.has_positions()]
            if len(parts) > 1:
                among = close_together(
                    self.text_fields,
                    parts,
                    among,
                    slop=slop,
                    in_order=in_order,
                    phrase=node.phrase,
                    deadline=self.deadline,
                )
        return Match(node, among, children) if children else None

    def _term(self, node: nodes.Term, among: BitMap) -> Match | None:
        fields = self.text_fields
        if self.index.definition.no_fields and (node.fields or self.options.in_fields):
            raise CommandError(b"ERR Searching some TEXT fields needs an index without NOFIELDS")
        if node.fields is not None:
            fields = [self.field_index(name, "TEXT") for name in node.fields]
        if (in_fields := self.options.in_fields) is not None:
            fields = [one for one in fields if one.field.name in in_fields]
        if isinstance(node.text, bytes):
            if not node.text and not any(one.field.index_empty for one in fields):
                raise CommandError(NEEDS_INDEX_EMPTY)
            word = fold(node.text).decode(errors="surrogateescape")
            if word in self.index.definition.stop_words and not self.options.no_stop_words:
                return None
        words = {one: self.words(node, one) for one in fields}
        ids = documents((word for group in words.values() for word in group), among)
        return Match(node, ids, words=words)

    def words(self, node: nodes.Term, text_field: TextIndex) -> list[Word]:
        """What a term matches in one field."""
        vocabulary, check = text_field.vocabulary, self.deadline.check
        if isinstance(node.text, nodes.Pattern):
            return expansions(vocabulary.matching(folded(node.text), check))
        if isinstance(node.text, nodes.Fuzzy):
            return expansions(vocabulary.similar(fold(node.text.word), node.text.distance, check))
        text = fold(node.text)
        words = vocabulary.exact(text)
        if not (node.verbatim or self.options.verbatim or text_field.field.no_stem):
            root = stem(text, self.options.language or text_field.language)
            words += vocabulary.exact(root) + text_field.by_stem.get(root, [])
        return list(dict.fromkeys(words))
