"""One shard's part of FT.SEARCH: its total, and the matches that could be on the requested page."""

from copy import copy
from itertools import islice
from marshal import dumps

from pyroaring import BitMap

from protocol.errors import CommandError
from shards.modules.search.fields.ordering import (
    first_by_field, first_by_values, leaders, page_keys,
)
from shards.modules.search.query.cache import search_options
from shards.modules.search.query.content import field_value
from shards.modules.search.query.results import ResultLoader
from shards.modules.search.query.run import Matches
from shards.modules.search.query.scanner import shown
from shards.modules.search.query.scoring import Scorer

cimport cython
from libc.stdint cimport int64_t

from shards.modules.search.query.merge cimport Page

cdef enum:
    ROWS_PER_CHECK = 64


def survey(view, list args not None):
    """Like `Search.survey`, but it finds the matches only if it needs them."""
    options = search_options(args)
    if options.sort_by is not None:
        return Search(view, args, 2).survey()
    options = copy(options)
    options.in_keys = []
    return Matches(view, args[2], options).statistics()


def contents(view, list args not None, int resp, list keys not None):
    """The encoded fields of those keys that this shard has. The query runs only among them."""
    options = copy(search_options(args))
    options.in_keys = keys
    found = Matches(view, args[2], options)
    loader, names = ResultLoader(view, found, options, resp), view.index.keys
    return {names[doc_id]: loader.load(doc_id, names[doc_id]) for doc_id in found.ids}


@cython.final
cdef class Search:
    """Runs one FT.SEARCH on a shard."""

    cdef object view
    cdef object options
    cdef object found
    cdef object check           # raises at the deadline
    cdef dict distances
    cdef bytes sort_by
    cdef object sort_field      # its index, if that has the values
    cdef object loader
    cdef Page page

    def __cinit__(self, view, list args not None, int resp):
        self.view = view
        self.options = options = search_options(args)
        self.found = found = Matches(view, args[2], options)
        self.check, self.distances = found.deadline.check, found.distances
        self.sort_by = options.sort_by
        cdef int64_t start = options.offset, count = options.count
        self.page = Page(
            start=start, end=start + count if count else 0,
            neighbours=found.knn[0] if found.knn else -1, tanh_factor=options.tanh_factor,
            resp=resp, by_value=self.sort_by is not None, descending=options.descending,
            by_score=self.sort_by is None and (found.knn is None or len(found.root.terms()) > 0),
            with_content=not options.no_content, with_scores=options.with_scores,
            with_payloads=options.with_payloads, with_sort_keys=options.with_sort_keys)
        if self.page.by_value and self.sort_by not in self.distances:
            declared = view.index.definition.field(self.sort_by)
            if declared is None or declared.type == "VECTOR":
                raise CommandError(b"Property `%b` not loaded nor in schema" % shown(self.sort_by))
            if declared.type == "NUMERIC" or (declared.sortable and declared.type != "GEO"):
                self.sort_field = view.index.fields[self.sort_by]
        self.loader = ResultLoader(view, found, options, resp)

    def survey(self):
        """What lets the shards return fewer rows: statistics, the first sort values, or None."""
        if self.page.end == 0 or self.found.knn:
            return None
        if self.page.by_score:
            return self.found.statistics()
        if self.sort_field is None or self.page.start == 0:
            return None
        return leaders(self.sort_field, self.view.index.keys, self.found.ids, self.page.end,
                       self.page.descending)

    def part(self, list surveys=None, bytes warning=b"", bint loads_late=False):
        """The input of the merge. It is smaller given the `surveys` of all shards.
        With `loads_late`, rows that may not be on the page have None for their content.
        """
        found, keys = self.found, self.view.index.keys
        cdef list rows = []
        cdef dict features = {}, distances = self.distances[found.knn[1]] if found.knn else {}
        statistics = None
        if surveys and None in surveys:
            surveys = None
        if self.page.end:
            scorer = None
            if surveys and self.page.by_score:
                scorer = Scorer(self.options.scorer, surveys)
            ids = self.candidates(surveys, scorer)
            loads_late &= not (surveys and self.page.by_value)      # those are exactly the page
            if surveys and len(surveys) == 1:
                loads_late &= len(ids) > self.page.end - self.page.start
            if scorer is not None and self.options.scorer != "BM25STD.NORM":
                # Ranks need no statistics, which are large for a pattern.
                features, statistics = found.relevance.ranks(ids, scorer), (0, [], [], [])
            elif self.page.by_score or self.page.with_scores:
                features, statistics = found.features(ids), found.statistics()
            load = self.loader.load
            for doc_id in ids:
                key = keys[doc_id]
                content = b""
                if self.page.with_content:
                    content = None if loads_late else load(doc_id, key)
                rows.append((<double>distances.get(doc_id, 0.0), key, self.sort_value(doc_id),
                             features.get(doc_id), content))
                if len(rows) % ROWS_PER_CHECK == 0:
                    self.check()
        self.check()
        header = (<char *>&self.page)[:sizeof(Page)]
        # Version 2 does not search for repeated objects.
        return dumps((header, self.options.scorer, len(found.ids), statistics, rows,
                      warning or found.deadline.warning), 2)

    cdef sort_value(self, doc_id):
        if not self.page.by_value:
            return None
        if self.sort_field is not None:
            value = self.sort_field.sort_value(doc_id)
        elif self.sort_by in self.distances:
            value = self.distances[self.sort_by].get(doc_id)
        else:
            value = next(iter(field_value(self.view, doc_id, self.sort_by)), None)
        return value if value is None or type(value) is bytes else float(value)

    cdef candidates(self, list surveys, scorer):
        found, index, count = self.found, self.view.index, self.page.end
        if found.knn:
            if self.page.by_score or self.page.by_value and (
                    self.sort_by != found.knn[1] or self.page.descending):
                return found.ids    # the merge needs all k to know which are the nearest overall
            return BitMap(islice(self.distances[found.knn[1]], count))
        if surveys and self.page.by_value:
            keys = page_keys(surveys, self.page.start, count, self.page.descending)
            self.page.start = 0     # the shards return exactly the page
            return BitMap([index.ids[key] for key in keys if key in index.ids]) & found.ids
        if len(found.ids) <= count:
            return found.ids
        if self.page.by_score:
            return found.relevance.contenders(found.ids, count, scorer)
        if self.sort_field is not None:
            return BitMap(first_by_field(
                self.sort_field, index.keys, found.ids, count, self.page.descending))
        values = [self.sort_value(doc_id) for doc_id in found.deadline.checked(found.ids)]
        return BitMap(first_by_values(values, index.keys, found.ids, count, self.page.descending))
