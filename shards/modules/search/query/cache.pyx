"""Caches parsed options and syntax trees, which are shared and must not be changed.

Entries depend on no index, user or parameter value.
"""

from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query.options import SearchOptions
from shards.modules.search.query.parser import Parser

cdef extern from "<strings.h>":
    int strcasecmp(const char *, const char *)

cdef enum:
    TEXT_BYTES_MAX = 1024       # of one entry's source text
    CACHED_BYTES_MAX = 16 << 10     # of all in one cache; a tree takes up to 60 times as much
    ENTRY_BYTES = 16            # added for each entry


cdef class Cache:
    """It starts over when it is full, so a hit needs no bookkeeping."""

    cdef dict entries
    cdef size_t size

    def __cinit__(self):
        self.entries = {}

    cdef put(self, key, value, size_t size):
        if self.size + size + ENTRY_BYTES > CACHED_BYTES_MAX:
            self.entries.clear()
            self.size = 0
        self.entries[key] = value
        self.size += size + ENTRY_BYTES


cdef Cache short_trees = Cache(), option_lists = Cache()
cdef Cache long_trees = Cache()     # for a query's later rounds, without displacing the short ones


def syntax_tree(bytes query not None, options):
    """The parsed query. Raises CommandError."""
    cdef dict params = options.params
    cdef Cache trees = short_trees if len(query) <= TEXT_BYTES_MAX else long_trees
    key = query, options.dialect
    cached = trees.entries.get(key)
    if cached is not None and all([name in params for name in cached[1]]):
        return cached[0]
    parser = Parser(query, params, options.dialect)
    tree = parser.query()
    if len(query) <= CACHED_BYTES_MAX and not parser.has_values:
        trees.put(key, (tree, parser.vectors), len(query))
    return tree


cdef (Py_ssize_t, Py_ssize_t) find_params(list args) except *:
    """The range of what appear to be the names and values of PARAMS."""
    cdef Py_ssize_t at
    cdef bytes word
    for at in range(3, len(args) - 1):
        word = args[at]
        if len(word) == 6 and strcasecmp(word, b"params") == 0:
            if len(args[at + 1]) < 4 and args[at + 1].isdigit():
                return at + 2, min(at + 2 + <Py_ssize_t>int(args[at + 1]), len(args))
    return 0, 0


def search_options(list args not None):
    """The options of an FT.SEARCH. Raises CommandError."""
    cdef Py_ssize_t at, start, end, size = 0
    cdef list words = args[3:]
    cdef dict params = {}
    start, end = find_params(args)
    for at in range(start + 1, end, 2):
        params[args[at - 1]] = args[at]
        words[at - 3] = b""
    for word in words:
        size += len(<bytes>word) + 1
    if size > TEXT_BYTES_MAX:
        return SearchOptions.parse(args)
    words.append(SEARCH.version)
    key = tuple(words)
    options = option_lists.entries.get(key)
    if options is not None:
        return with_params(options, params) if params else options
    options = SearchOptions.parse(args)
    if options.params_at == ([start] if start else []):     # a field can be named PARAMS too
        option_lists.put(key, with_params(options, {}), size)
    return options


cdef with_params(options, dict params):
    copy = SearchOptions.__new__(SearchOptions)
    copy.__dict__ = options.__dict__.copy()
    copy.params = params
    return copy
