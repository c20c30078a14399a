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
"""Of one document: its boost, its norm, and a list of (term number, weighted frequency).

Without terms to score, the list is None and the boost is the score.
"""


class Statistics(NamedTuple):
    """One shard's share of the corpus statistics."""

    documents: int
    lengths: Sequence[tuple[float, int]]
    """Each TEXT field's weight and number of words."""
    terms: Sequence[tuple[float, int]]
    """Each query term's weight and number of documents."""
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
        self.average_length = length / total if length else 1.0
        self.weights = [
            weight * self._idf(total, documents)
            for weight, documents in added([part.terms for part in parts])
        ]
        leaders = (features for part in parts for features in part.leaders)
        self.highest = max(map(self.rank, leaders), default=0.0)

    def _idf(self, total: int, documents: int) -> float:
        if self.name.startswith("BM25STD"):
            return math.log(1 + (total - documents + 0.5) / (documents + 0.5))
        return math.floor(math.log2(1 + (total + 1) / max(documents, 1)))

    def rank(self, features: Features) -> Any:
        """The score before normalization, which orders results. It also works on NumPy arrays."""
        boost, norm, frequencies = features
        if frequencies is None:
            return boost
        weights = self.weights
        if self.name.startswith("TFIDF"):
            total = sum(weights[term] * count for term, count in frequencies) / (norm + (norm == 0))
        elif self.name == "BM25":
            damping = LEGACY_K1 * (1 - LEGACY_B + LEGACY_B * self.average_length)
            total = sum(weights[term] * count / (count + damping) for term, count in frequencies)
        else:
            damping = K1 * (1 - B + B * norm / self.average_length)
            total = sum(
                weights[term] * count * (K1 + 1) / (count + damping) for term, count in frequencies
            )
        return boost * total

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
