"""Measures what a shard knows about relevance, and finds the matches that could rank highest.

Scores need the statistics of all shards, which a shard usually lacks. But a document that has at
least another's boost and term frequencies, and at most its norm, outranks it under any statistics.
A shard therefore drops every match that enough others dominate in this way.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from shards.modules.search.fields.columns import Floats, Ids, to_array, to_bitmap
from shards.modules.search.fields.vocabulary import documents
from shards.modules.search.query import nodes
from shards.modules.search.query.positions import spread
from shards.modules.search.query.scoring import Features, Scorer, Statistics
from shards.modules.search.query.terms import ScoredTerm, ScoredTerms

if TYPE_CHECKING:
    from shards.modules.search.query.evaluate import Evaluator, Match

CHUNK_CELLS = 1 << 20
"""Documents times terms that are measured at once."""
COMPARISONS_MAX = 1 << 22
"""Pairs of documents that one pass compares. Fewer only leave more candidates."""
ROUNDING = 1e-9
"""Far more than the relative error between scores that are computed here and in the merge."""
PROXIMITY_SCORERS = ("BM25", "TFIDF", "TFIDF.DOCNORM")
INFLECTION_DIVISOR = 5
"""Redis divides a field's weight by this for inflections, down to 1."""
Rows = NDArray[np.intp]


class Measures(NamedTuple):
    """The features of some documents, as arrays."""

    ids: Ids
    gains: Floats
    """Row 0 has the boosts, and each further row one column's frequencies."""
    norms: Floats
    choices: Rows
    """For each of the gains: which term of its column it belongs to."""

    def select(self, rows: Rows) -> Measures:
        """Those of some of the documents."""
        return Measures(
            self.ids[rows], self.gains[:, rows], self.norms[rows], self.choices[:, rows]
        )


def gather(column: Ids, ids: Ids) -> Floats:
    """A column's values for sorted ids, with 0 beyond its end."""
    values = np.zeros(len(ids))
    stored = ids[: np.searchsorted(ids, len(column))]
    values[: len(stored)] = column[stored]
    return values


class Relevance:
    """The scoring inputs of one evaluated query."""

    def __init__(self, evaluator: Evaluator, root: Match, visible: BitMap) -> None:
        self.visible = visible
        self.index = evaluator.index
        self.fields = evaluator.text_fields
        self.deadline = evaluator.deadline
        self.scorer = evaluator.options.scorer
        self.root = root
        self.terms = ScoredTerms(evaluator, root)
        self.columns = [column for column in self.terms.columns if column]
        has_terms = bool(self.terms.by_clause)
        self.needs_statistics = has_terms and self.scorer != "DISMAX"
        self.is_uniform = not (self.index.scores if self.scorer == "DOCSCORE" else has_terms)

    def statistics(self, leaders: list[Features]) -> Statistics:
        """This shard's share.

        Only visible documents count, or scores would reveal the words of the others.
        """
        if not self.needs_statistics:
            return Statistics(0, [], [], leaders)
        is_restricted = len(self.visible) < len(self.index.live)
        among = self.visible if is_restricted else None
        terms = [
            (key, weight, None if postings is None else len(documents(postings, among)))
            for key, weight, _, postings, *_ in self.terms
        ]
        lengths = [(field.field.weight, field.total_length) for field in self.fields]
        if is_restricted:
            ids = to_array(self.visible)
            lengths = [
                (one.field.weight, int(gather(one.lengths, ids).sum())) for one in self.fields
            ]
        return Statistics(len(self.visible), lengths, terms, leaders)

    def features(self, among: BitMap) -> dict[int, Features]:
        """The features of each document. O(documents * terms)"""
        if self.is_uniform:
            score = self.index.definition.score if self.scorer == "DOCSCORE" else 0.0
            return dict.fromkeys(among, (score, 0.0, None))
        found: dict[int, Features] = {}
        for ids, gains, norms, choices in self._measure_all(among):
            pairs: list[list[tuple[bytes, float]]] = [[] for _ in ids]
            for column, counts, chosen in zip(self.columns, gains[1:], choices[1:], strict=False):
                for row in np.flatnonzero(counts).tolist():
                    pairs[row].append((column[chosen.item(row)].key, counts.item(row)))
            columns = zip(ids.tolist(), gains[0].tolist(), norms.tolist(), pairs, strict=True)
            for doc_id, boost, norm, frequencies in columns:
                found[doc_id] = boost, norm, frequencies if self.needs_statistics else None
        return found

    def contenders(self, among: BitMap, count: int, scorer: Scorer | None = None) -> BitMap:
        """A superset of the `count` best documents by (score, key).

        Without the merge's scorer, they are those that could be best under any statistics.
        """
        if len(among) <= count:
            return among
        if self.is_uniform:
            return BitMap(heapq.nsmallest(count, among, key=self.index.keys.__getitem__))
        while True:
            passes = [self._prune(some, count, scorer) for some in self._measure_all(among)]
            before, among = len(among), to_bitmap(np.concatenate(passes))
            if len(passes) == 1 or len(among) > before // 2:
                return among

    def _measure_all(self, among: BitMap) -> Iterator[Measures]:
        step = CHUNK_CELLS // (len(self.columns) + 8) or 1
        for start in range(0, len(among), step):
            yield self._measure(among[start : start + step])

    def _measure(self, among: BitMap) -> Measures:
        ids = to_array(among)
        boosts = np.full(len(ids), self.index.definition.score)
        if self.index.scores:
            boosts = np.maximum(np.fromiter(map(self.index.score, among), float, len(ids)), 0)
        if not self.needs_statistics:
            scores = self._dismax(self.root, among, ids) if self.scorer == "DISMAX" else boosts
            return Measures(ids, scores[None], np.zeros(len(ids)), np.zeros((1, len(ids)), np.intp))
        parts = [term.words for term in self.root.terms()]
        if self.scorer in PROXIMITY_SCORERS and len(parts) > 1:
            boosts /= spread(self.fields, parts, ids, self.deadline)
        gains = np.zeros((1 + len(self.columns), len(ids)))
        gains[0] = boosts
        choices = np.zeros(gains.shape, np.intp)
        for number, column in enumerate(self.columns, 1):
            for choice, rows, counts in self._frequencies(column, among, ids):
                gains[number, rows], choices[number, rows] = counts, choice
        norms = np.zeros(len(ids))
        for field in self.fields:
            if self.scorer == "TFIDF":
                norms = np.maximum(norms, field.field.weight * gather(field.top_frequencies, ids))
            elif self.scorer != "BM25":
                norms += field.field.weight * gather(field.lengths, ids)
        # All documents that score 0 must look alike, so that only their keys order them.
        zero = (boosts == 0) | ~gains[1:].any(axis=0)
        gains[:, zero] = norms[zero] = choices[:, zero] = 0
        return Measures(ids, gains, norms, choices)

    def _frequencies(
        self, terms: list[ScoredTerm], among: BitMap, ids: Ids
    ) -> Iterator[tuple[int, Rows, Floats]]:
        """For each term that occurs: its position in the list, its rows and its frequencies."""
        for number, term in enumerate(terms):
            if not term.ids.intersect(among):
                continue
            self.deadline.check()
            having = term.ids & among
            found = to_array(having)
            counts = np.zeros(len(found)) if term.words else np.ones(len(found))
            for field, words in (term.words or {}).items():
                weight = field.field.weight
                if term.is_inflection:
                    weight = max(min(weight, 1), weight // INFLECTION_DIVISOR)
                if words:
                    counts += weight * field.frequencies(words, having, found)
            yield number, np.searchsorted(ids, found), counts

    def _dismax(self, match: Match, among: BitMap, ids: Ids) -> Floats:
        self.deadline.check()
        total = np.zeros(len(ids))
        terms = self.terms.by_clause.get(id(match), [])
        for number, rows, counts in self._frequencies(terms, among, ids):
            total[rows] = np.maximum(total[rows], terms[number].weight * counts)
        combine = np.maximum if isinstance(match.node, nodes.Union) else np.add
        for child in match.children:
            total = combine(total, self._dismax(child, among, ids))
        return total

    def _prune(self, measures: Measures, count: int, scorer: Scorer | None) -> Ids:
        ids, gains, norms, choices = measures
        if scorer and self.needs_statistics and len(ids) > count:
            weights = (
                np.array([scorer.weights.get(term.key, 0.0) for term in column])[chosen]
                for column, chosen in zip(self.columns, choices[1:], strict=True)
            )
            scores = gains[0] * scorer.total(norms, zip(weights, gains[1:], strict=True))
            lowest = np.partition(scores, -count)[-count]
            measures = measures.select(np.flatnonzero(scores >= lowest * (1 - ROUNDING)))
        measures = measures.select(self._best_of_each_kind(measures, count))
        ids, gains, norms, choices = measures
        if len(ids) <= count:
            return ids
        # Any strictly monotonic function tells dominance from equality, and finds strong rivals.
        strength = np.log1p(gains).sum(axis=0) - np.log1p(norms)
        rivals = np.argsort(-strength)[: COMPARISONS_MAX // len(ids)]
        beats = (strength[:, None] < strength[rivals]) & (norms[:, None] >= norms[rivals])
        for row, chosen in zip(gains, choices, strict=True):
            self.deadline.check()
            having = np.flatnonzero(row > row.min())
            beats[having] &= row[having, None] <= row[rivals]
            if chosen.any():
                having = np.flatnonzero(row)
                beats[having] &= chosen[having, None] == chosen[rivals]
        kept: Ids = ids[np.count_nonzero(beats, axis=1) < count]
        return kept

    def _best_of_each_kind(self, measures: Measures, count: int) -> Rows:
        """Of the documents with the same terms and gains, the first `count` by (norm, key)."""
        ids, gains, norms, choices = measures
        gains = np.vstack((gains, choices[choices.any(axis=1)]))
        signatures = np.zeros(len(ids))
        for number, row in enumerate(gains):
            signatures += row * np.log(number + np.pi)  # a collision only splits a kind
        order = np.lexsort((norms, signatures))
        gains, norms = gains[:, order], norms[order]
        new_kind = np.append(True, (gains[:, 1:] != gains[:, :-1]).any(axis=0))
        new_tie = new_kind | np.append(True, norms[1:] != norms[:-1])
        rows = np.arange(len(ids))
        room = count - (rows - np.maximum.accumulate(np.where(new_kind, rows, 0)))
        starts = np.flatnonzero(new_tie)
        ends = np.append(starts[1:], len(ids))
        keys = self.index.keys
        for tie in np.flatnonzero((room[starts] > 0) & (room[starts] < ends - starts)):
            tied = order[starts[tie] : ends[tie]]
            names = [keys[doc_id] for doc_id in ids[tied].tolist()]
            first = heapq.nsmallest(int(room[starts[tie]]), range(len(names)), names.__getitem__)
            tied[: len(first)] = tied[first]
        return order[room > 0]
