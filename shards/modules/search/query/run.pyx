"""Runs a query on one shard, for FT.SEARCH and FT.AGGREGATE."""

from pyroaring import BitMap

from protocol.errors import CommandError
from shards.modules.search.query.cache import syntax_tree
from shards.modules.search.query.limits import Deadline
from shards.modules.search.query.nodes import Everything, Intersection, Nearest, Union
from shards.modules.search.query.relevance import Relevance
from shards.modules.search.query.scoring import Scorer

cimport cython

from shards.modules.search.query.evaluate cimport Evaluator, Match, new_match


@cython.final
cdef class Matches:
    """The documents of this shard that match a query. The stub describes the attributes."""

    cdef public object ids
    cdef readonly dict distances
    cdef readonly tuple knn
    cdef readonly object deadline
    cdef readonly Evaluator evaluator
    cdef readonly Match root
    cdef object visible
    cdef object measured        # the Relevance, once it is needed

    def __cinit__(self, view, bytes query not None, options):
        self.deadline = Deadline(options.timeout_ms)
        self.evaluator = Evaluator(view.index, options, self.deadline)
        self.distances = self.evaluator.distances
        tree = syntax_tree(query, options)
        among = self.visible = view.visible
        if options.in_keys is not None:
            ids = view.index.ids
            among = among & BitMap([ids[key] for key in options.in_keys if key in ids])
        if options.filters:
            among = self.evaluator.evaluate(Intersection(options.filters), among).ids
        cdef bint is_knn = type(tree) is Nearest
        condition = tree.filter if is_knn else tree
        if not (is_knn and type(condition) is Everything):
            self.evaluator.score_filters(condition)
        self.root = self.evaluator.evaluate(condition, among)
        if self.root is None:   # there are only stop words
            self.root = new_match(Union([]), among if is_knn else BitMap(), [])
        if is_knn:
            self.keep_nearest(tree)
        self.ids = self.root.ids

    cdef int keep_nearest(self, node) except -1:
        if self.evaluator.options.scorer == "BM25STD.NORM":
            raise CommandError(b"ERR the scorer BM25STD.NORM is not supported with KNN")
        nearest = self.evaluator.nearest(node, self.root.ids)
        name = node.distance_name or b"__%b_score" % node.field
        self.evaluator.yield_distances(name, nearest)
        self.knn = node.count, name
        self.root = new_match(node, BitMap(nearest), [self.root])
        return 0

    @property
    def relevance(self):
        """The inputs of the scorer."""
        if self.measured is None:
            self.measured = Relevance(self.evaluator, self.root, self.visible)
        return self.measured

    def statistics(self):
        """This shard's argument to `Scorer`."""
        leaders = []
        if self.evaluator.options.scorer == "BM25STD.NORM":
            leaders += self.features(self.relevance.contenders(self.ids, 1)).values()
        return self.relevance.statistics(leaders)

    def features(self, ids):
        """What a `Scorer` needs to score each of some matches."""
        return self.relevance.features(ids)

    def scores(self, ids, statistics):
        """The scores of some matches in the order of their ids, given all shards' statistics."""
        options = self.evaluator.options
        return self.relevance.scores(ids, Scorer(options.scorer, statistics, options.tanh_factor))
