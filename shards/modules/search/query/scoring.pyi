from collections.abc import Iterable, Sequence
from typing import Any, final

DEFAULT_TANH_FACTOR: int
SCORERS: tuple[str, ...]
B: float

# A document's scoring inputs: its boost, its norm, and a list of (term key, weighted frequency).
# Without terms to score, the list is None and the boost is the score.
type _Features = Sequence[Any]
# One shard's share of the corpus statistics:
# - its number of documents;
# - each TEXT field's weight and number of words;
# - each query term's key, weight and number of documents, where None stands for an IDF of 1;
#   a pattern has a frequency_table.pxd in place of the number;
# - for BM25STD.NORM, the features of the matches that could have the highest score.
type _Statistics = Sequence[Any]

@final
class Scorer:
    """Computes a document's score from its scoring inputs (features).

    `name` is one of SCORERS, and `shards` holds each shard's corpus statistics.
    """

    def __init__(
        self, name: str, shards: Iterable[_Statistics], tanh_factor: int = ...
    ) -> None: ...
    def rank(self, features: _Features) -> float: ...
    def __call__(self, features: _Features) -> float: ...
