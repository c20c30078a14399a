from array import array
from collections.abc import Iterable
from typing import final

from pyroaring import BitMap

from shards.modules.search.index.access import View
from shards.modules.search.query.evaluate import Evaluator, Match
from shards.modules.search.query.limits import Deadline
from shards.modules.search.query.options import QueryOptions
from shards.modules.search.query.relevance import Relevance
from shards.modules.search.query.scoring import _Features, _Statistics

@final
class Matches:
    """The documents of this shard that match a query."""

    ids: BitMap
    """The IDs of the matches; do not modify. With KNN, the shard's k nearest by (distance, key)."""
    distances: dict[bytes, dict[int, float]]
    """Vector distances, keyed by the name of the distance field and then by document ID."""
    knn: tuple[int, bytes] | None
    """With KNN, (k, name of the distance field). The merge must keep the k nearest overall."""
    deadline: Deadline
    evaluator: Evaluator
    root: Match

    def __init__(self, view: View, query: bytes, options: QueryOptions) -> None: ...
    @property
    def relevance(self) -> Relevance: ...
    def statistics(self) -> _Statistics: ...
    def features(self, ids: BitMap) -> dict[int, _Features]: ...
    def scores(self, ids: BitMap, statistics: Iterable[_Statistics]) -> array[float]: ...
