"""Runs a query on one shard, for FT.SEARCH and FT.AGGREGATE."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from pyroaring import BitMap

from protocol.errors import CommandError
from shards.modules.search.query import nodes
from shards.modules.search.query.evaluate import Evaluator, Match
from shards.modules.search.query.limits import Deadline
from shards.modules.search.query.parser import parse
from shards.modules.search.query.relevance import Relevance

if TYPE_CHECKING:
    from shards.modules.search.index.access import View
    from shards.modules.search.query.options import QueryOptions
    from shards.modules.search.query.scoring import Features, Statistics


class Matches:
    """The documents of this shard that match a query."""

    ids: BitMap
    """Must not be changed. With KNN, these are the shard's k nearest by (distance, key)."""
    distances: dict[bytes, dict[int, float]]
    """By yielded name and id."""
    knn: tuple[int, bytes] | None = None
    """k, and the name of the distance. The merge must cut to k again."""

    def __init__(self, view: View, query: bytes, options: QueryOptions) -> None:
        self.deadline = Deadline(options.timeout_ms)
        self.evaluator = evaluator = Evaluator(view.index, options, self.deadline)
        self.distances = evaluator.distances
        tree = parse(query, options.params, options.dialect)
        among = self._visible = view.visible
        if options.in_keys is not None:
            ids = view.index.ids
            among = among & BitMap(ids[key] for key in options.in_keys if key in ids)
        condition = tree.filter if isinstance(tree, nodes.Nearest) else tree
        if options.filters:
            filters = evaluator.evaluate(nodes.Intersection(options.filters), among)
            among = filters.ids if filters else among
        is_knn = isinstance(tree, nodes.Nearest)
        if not (is_knn and isinstance(condition, nodes.Everything)):
            evaluator.score_filters(condition)
        only_stop_words = Match(nodes.Union([]), among if is_knn else BitMap())
        self.root = evaluator.evaluate(condition, among) or only_stop_words
        self.ids = self.root.ids
        if isinstance(tree, nodes.Nearest):
            if options.scorer == "BM25STD.NORM":
                raise CommandError(b"ERR the scorer BM25STD.NORM is not supported with KNN")
            self._keep_nearest(tree)

    def _keep_nearest(self, node: nodes.Nearest) -> None:
        evaluator = self.evaluator
        keys = evaluator.index.keys
        found = evaluator.field_index(node.field, "VECTOR").knn(
            node.vector, node.count, evaluator.allowed(self.ids), self.deadline, node.attributes
        )
        nearest = dict(sorted(found, key=lambda pair: (pair[1], keys[pair[0]]))[: node.count])
        name = node.distance_name or b"__%b_score" % node.field
        evaluator.yield_distances(name, nearest)
        self.ids = BitMap(nearest)
        self.knn = node.count, name
        self.root = Match(node, self.ids, [self.root])

    @cached_property
    def relevance(self) -> Relevance:
        """The inputs of the scorer."""
        return Relevance(self.evaluator, self.root, self._visible)

    def statistics(self) -> Statistics:
        """This shard's argument to `Scorer`."""
        leaders = BitMap()
        if self.relevance.scorer == "BM25STD.NORM":
            leaders = self.relevance.contenders(self.ids, 1)
        return self.relevance.statistics(list(self.features(leaders).values()))

    def features(self, ids: BitMap) -> dict[int, Features]:
        """What a `Scorer` needs to score each of some matches."""
        return self.relevance.features(ids)
