"""Turns what the shards measured into scores, with the statistics of the whole index.

This runs in the merge, without NumPy. Every scorer's result rises with a document's boost and
term frequencies, and falls as its norm rises. Shards rely on that to drop hopeless candidates.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

DEFAULT_SCORER = "BM25STD"
DEFAULT_TANH_FACTOR = 4
SCORERS = (
    "BM25STD",
    "BM25STD.NORM",
    "BM25STD.TANH",
    "BM25",
    "TFIDF",
    "TFIDF.DOCNORM",
    "DISMAX",
    "DOCSCORE",
)
K1, B = 1.2, 0.75
LEGACY_K1, LEGACY_B = 1.2000000476837158, 0.5  # RediSearch's BM25 has single-precision constants

Features = Sequence[Any]
"""Of one document: its boost, its norm, and a list of (term key, weighted frequency).

Without terms to score, the list is None and the boost is the score.
"""


class Statistics(NamedTuple):
    """One shard's share of the corpus statistics."""

    documents: int
    lengths: Sequence[tuple[float, int]]
    """Each TEXT field's weight and number of words."""
    terms: Sequence[tuple[bytes, float, int | None]]
    """Each query term's key, weight and number of documents. None stands for an IDF of 1."""
    leaders: Sequence[Features]
    """For BM25STD.NORM: the matches that could have the highest score."""


class Scorer:
    """A function from a document's features to its score."""

    def __init__(
        self, name: str, shards: Iterable[Sequence[Any]], tanh_factor: int = DEFAULT_TANH_FACTOR
    ) -> None:
        parts = [Statistics(*shard) for shard in shards]
        total = sum(part.documents for part in parts)
        length = sum(weight * words for weight, words in added([part.lengths for part in parts]))
        self.name = name
        self.tanh_factor = tanh_factor
        self.average_length = length / total if length else 0.0
        counts: dict[bytes, int] = {}
        self.weights: dict[bytes, float] = {}
        for part in parts:
            for key, weight, documents in part.terms:
                self.weights[key] = weight
                if documents is not None:
                    counts[key] = counts.get(key, 0) + documents
        for key, documents in counts.items():
            self.weights[key] *= self._idf(total, documents)
        leaders = (features for part in parts for features in part.leaders)
        self.highest = max(map(self.rank, leaders), default=0.0)

    def _idf(self, total: int, documents: int) -> float:
        if self.name.startswith("BM25STD"):
            return math.log(1 + (total - documents + 0.5) / (documents + 0.5))
        return math.floor(math.log2(1 + (total + 1) / max(documents, 1)))

    def rank(self, features: Features) -> Any:
        """The score before normalization, which orders results."""
        boost, norm, frequencies = features
        if frequencies is None:
            return boost
        return boost * self.total(norm, [(self.weights[key], count) for key, count in frequencies])

    def total(self, norm: Any, terms: Iterable[tuple[Any, Any]]) -> Any:
        """The summed scores of (weight, frequency) pairs. It also works on NumPy arrays."""
        if self.name.startswith("TFIDF"):
            return sum(weight * count for weight, count in terms) / (norm + (norm == 0))
        if self.name == "BM25":
            damping = LEGACY_K1 * (1 - LEGACY_B + LEGACY_B * self.average_length)
            return sum(weight * count / (count + damping) for weight, count in terms)
        damping = K1 * (1 - B + B * norm / self.average_length) if self.average_length else K1
        return sum(weight * count * (K1 + 1) / (count + damping) for weight, count in terms)

    def __call__(self, features: Features) -> float:
        """The score that the client sees."""
        rank: float = self.rank(features)
        if self.name == "BM25STD.TANH":
            return math.tanh(rank / self.tanh_factor)
        return rank / self.highest if self.highest else rank


def added(shards: list[Sequence[tuple[float, int]]]) -> list[tuple[float, int]]:
    """Lists of (weight, count) with the counts summed. Integer sums are exact in any order."""
    return [
        (column[0][0], sum(count for _, count in column)) for column in zip(*shards, strict=True)
    ]
