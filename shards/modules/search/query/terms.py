"""Splits a query's clauses into the terms that Redis scores, each with its own document frequency.

A word has up to three: itself, its stem, and the stem's inflections. A pattern has one for each
expansion, but only a document's first counts. A term's frequency covers all TEXT fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

from pyroaring import BitMap

from shards.modules.search.fields.vocabulary import Term, documents
from shards.modules.search.fields.words import fold, stem
from shards.modules.search.query import nodes
from shards.modules.search.query.limits import exceeded
from shards.modules.search.schema.parser import WEIGHT_MAX

if TYPE_CHECKING:
    from shards.modules.search.query.evaluate import Evaluator, Match
    from shards.modules.search.query.positions import Words


class ScoredTerm(NamedTuple):
    """One addend of a score."""

    key: bytes
    """Identifies it on all shards."""
    weight: float
    ids: BitMap
    """The documents in which it counts, because the clauses around it match too."""
    postings: list[Term] | None = None
    """The source of its document frequency. Without one, its IDF is 1."""
    words: Words | None = None
    """The source of its frequency in a document. Without one, that is 1."""
    is_inflection: bool = False


Column = list[ScoredTerm]
"""Terms with disjoint `ids`, which can therefore share an array."""


class ScoredTerms:
    """The terms of an evaluated query."""

    def __init__(self, evaluator: Evaluator, root: Match) -> None:
        self._evaluator = evaluator
        self.by_clause: dict[int, list[ScoredTerm]] = {}
        """By the `id` of a Match. Has every scored clause, even one without terms on this shard."""
        self.columns: list[Column] = []
        self._filter_columns: list[tuple[Column, BitMap]] = []
        if evaluator.options.scorer != "DOCSCORE":
            self._visit(root, 1.0, root.ids)
        self.columns += [column for column, _ in self._filter_columns]

    def __iter__(self) -> Iterator[ScoredTerm]:
        return chain.from_iterable(self.by_clause.values())

    def _visit(self, match: Match, outer_weight: float, ids: BitMap) -> None:
        self._evaluator.deadline.check()
        node, ids = match.node, ids & match.ids
        if not (weight := outer_weight * node.weight):
            return
        if weight > WEIGHT_MAX:
            raise exceeded("for the weight of a term", WEIGHT_MAX)
        for child in match.children:
            self._visit(child, weight, ids)
        clause = ScoredTerm(b"%d:" % len(self.by_clause), weight, ids)
        if isinstance(node, nodes.Term) and isinstance(node.text, bytes):
            terms = self._forms(match, fold(node.text), clause, outer_weight)
            self.columns += [[term] for term in terms if term.ids]
        elif isinstance(node, nodes.Term):
            terms = list(self._first_only(self._expansions(match, node, clause)))
            self.columns.append([term for term in terms if term.ids])
        elif id(node) in self._evaluator.scored_filters:
            terms = list(self._tags(node, clause)) if isinstance(node, nodes.Tags) else [clause]
            for term in terms:
                self._pack(term)
        else:
            return
        self.by_clause[id(match)] = terms

    def _forms(
        self, match: Match, text: bytes, clause: ScoredTerm, outer_weight: float
    ) -> list[ScoredTerm]:
        """As in Redis, a word's own weight applies only to its exact form."""
        evaluator = self._evaluator
        fields = evaluator.text_fields
        terms = [text_term(match, clause, text, {f: f.vocabulary.exact(text) for f in fields})]
        assert isinstance(match.node, nodes.Term)
        if match.node.verbatim or evaluator.options.verbatim:
            return terms
        if all(one.field.no_stem for one in match.words):
            return terms
        root = stem(text, evaluator.options.language or evaluator.index.definition.language)
        clause = clause._replace(weight=outer_weight)
        if root != text:
            words = {one: one.vocabulary.exact(root) for one in fields}
            terms.append(text_term(match, clause, root, words))
        words = {one: one.by_stem.get(root, []) for one in fields}
        return [*terms, text_term(match, clause, b"+" + text, words)._replace(is_inflection=True)]

    def _expansions(
        self, match: Match, node: nodes.Term, clause: ScoredTerm
    ) -> Iterator[ScoredTerm]:
        by_text: dict[bytes, Words] = {}
        for one in self._evaluator.text_fields:
            words = match.words[one] if one in match.words else self._evaluator.words(node, one)
            for word in words:
                by_text.setdefault(word.text, {})[one] = [word]
        return (text_term(match, clause, text, by_text[text]) for text in sorted(by_text))

    def _tags(self, node: nodes.Tags, clause: ScoredTerm) -> Iterator[ScoredTerm]:
        def scored(prefix: bytes, tags: list[Term]) -> Iterator[ScoredTerm]:
            for tag in tags:
                ids = documents([tag], clause.ids)
                yield ScoredTerm(clause.key + prefix + tag.text, clause.weight, ids, [tag])

        yield from scored(b":", self._evaluator.literal_tags(node))
        for number, tag in enumerate(node.tags):
            if isinstance(tag, nodes.Pattern):
                tags = self._evaluator.matching_tags(node.field, tag)
                yield from self._first_only(scored(b"%d:" % number, tags))

    def _first_only(self, terms: Iterator[ScoredTerm]) -> Iterator[ScoredTerm]:
        seen = BitMap()
        for term in terms:
            self._evaluator.deadline.check()
            term.ids.difference_update(seen)
            seen |= term.ids
            yield term

    def _pack(self, term: ScoredTerm) -> None:
        """Use each document's first free column, so that a union of many tags needs only a few."""
        self._evaluator.deadline.check()
        ids = term.ids
        for column, used in self._filter_columns:
            if free := ids - used:
                column.append(term._replace(ids=free))
                used.update(free)
                ids = ids - free
        if ids:
            self._filter_columns.append(([term._replace(ids=ids)], BitMap(ids)))


def text_term(match: Match, clause: ScoredTerm, name: bytes, words: Words) -> ScoredTerm:
    """A term that counts in the documents that have one of its words in a searched field."""
    ids = documents((word for one in match.words for word in words.get(one, ())), clause.ids)
    postings: list[Term] = [word for group in words.values() for word in group]
    return ScoredTerm(clause.key + name, clause.weight, ids, postings, words)
