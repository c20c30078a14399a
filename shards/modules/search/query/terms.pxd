"""Splits a query's clauses into the terms that Redis scores, each with its own document frequency.

A word has one for itself, its stem, the stem's inflections and each of its synonym groups.
A pattern has one for each expansion in the matches, but only a document's first counts. A term's
frequency covers all TEXT fields.
"""

cimport cython
from libc.stdint cimport uint32_t

from shards.modules.search.query.evaluate cimport Evaluator, Match


@cython.final
cdef class Clause:
    cdef Clause parent
    cdef Match match
    cdef object gate            # where the clauses around it match too; None for everywhere
    cdef bint is_union
    cdef bytes key              # identifies it on all shards
    cdef double score           # under DISMAX, of the current document


@cython.final
cdef class ScoredTerm:          # one addend of a score
    cdef Clause clause
    cdef bytes key
    cdef double weight
    cdef dict words             # numbers by Vocabulary; None makes its frequency and its IDF 1
    cdef bint is_inflection
    cdef uint32_t pattern       # shared by the expansions of one pattern; otherwise 0


@cython.final
cdef class ScoredTerms:
    cdef Evaluator evaluator
    cdef list terms             # in the order of addition: the words, and then the filters
    cdef list filters
    cdef list clauses           # each after its children
    cdef size_t leaves          # the scored ones, including those without terms on this shard
    cdef list patterns          # (key, weight, numbers by Vocabulary) with all their expansions
    cdef object matches
    cdef size_t width           # no document has more of the terms
