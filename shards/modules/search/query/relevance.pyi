from array import array
from typing import final

from pyroaring import BitMap

from shards.modules.search.query.evaluate import Evaluator, Match
from shards.modules.search.query.scoring import Scorer, _Features, _Statistics

@final
class Relevance:
    """Computes the scoring inputs and the scores of one query's matches on a shard.

    In its methods, `among` must be a subset of those matches.
    """

    def __init__(self, evaluator: Evaluator, root: Match, visible: BitMap) -> None: ...
    def statistics(self, leaders: list[_Features]) -> _Statistics: ...
    def features(self, among: BitMap) -> dict[int, _Features]: ...
    def ranks(self, among: BitMap, scorer: Scorer) -> dict[int, _Features]: ...
    def scores(self, among: BitMap, scorer: Scorer) -> array[float]: ...
    def contenders(self, among: BitMap, count: int, scorer: Scorer | None = None) -> BitMap: ...
