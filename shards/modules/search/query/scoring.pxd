"""Turns what the shards measured into scores, with the statistics of the whole index.

Every scorer's result rises with a document's boost and term frequencies, and falls as its norm
rises. Shards rely on that to drop hopeless candidates. They share the arithmetic with the merge,
so both get the same bits.
"""

cimport cython

from protocol.buffer cimport Buffer

cdef struct Hit:                # a term that counts in a document
    size_t term
    double frequency            # weighted, and positive

cdef struct Features:
    double boost
    double norm
    Hit *hits                   # in the order of their terms
    size_t hit_count


@cython.final
cdef class Scorer:
    cdef bint is_standard       # one of the BM25STD scorers
    cdef bint is_tfidf
    cdef double b
    cdef double tanh_factor     # 0 for no tanh
    cdef double average_length
    cdef double highest         # for BM25STD.NORM; otherwise 0
    cdef dict numbers           # of the terms, by key
    cdef dict patterns          # (weight, the shards' frequency tables), by key
    cdef double total           # of documents
    cdef Buffer weights         # double, by number; they include the IDF
    cdef Buffer hits            # scratch space

    cdef double weight(self, bytes key) except? -1
    cdef double rank_of(self, const Features *features, const double *weights) noexcept
    cpdef double rank(self, features) except? -1
    cdef double normalized(self, double rank) noexcept
