"""Reads the scoring features of a query's matches: in chunks, and within each, term by term."""

cimport cython
from cpython.array cimport array
from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from shards.modules.search.query.positions cimport Positions
from shards.modules.search.query.scoring cimport Features
from shards.modules.search.query.terms cimport ScoredTerms


@cython.final
cdef class Measures:
    # The current chunk:
    cdef const uint32_t *ids
    cdef Features *features     # under DISMAX and DOCSCORE, the boost is the score
    cdef size_t count

    cdef ScoredTerms terms
    cdef str scorer
    cdef Positions positions    # None unless the distance between words counts
    cdef array all_ids
    cdef size_t start           # of the chunk
    cdef size_t capacity
    cdef Buffer sources         # Source, in the order of their terms
    cdef Buffer arrays          # has `features`, their hits, and the next two
    cdef void *tallies
    cdef uint32_t *touched      # the rows whose tallies are in use
    cdef size_t touched_count
    cdef object gate            # that the tallies reflect
    cdef object chunk           # its ids as a bitmap, once a gate needs that

    cdef bint next_chunk(self) except -1
