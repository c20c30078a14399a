"""Keeps the documents that could be among the best n under any corpus statistics.

A document that has at least another's boost and term frequencies, and at most its norm, dominates
it: it scores higher whatever the statistics are. Documents that differ only in their norms form
a group, of which a heap keeps the first n by (norm, key). Groups are then compared with each other.
"""

cimport cython
from cpython.array cimport array
from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer
from shards.modules.search.query.scoring cimport Features


@cython.final
cdef class Contenders:
    cdef size_t wanted          # n, at least 1
    cdef list keys              # by id
    cdef object check           # raises at the deadline
    cdef Buffer groups          # pointers to them
    cdef Buffer table           # the same by hash, with linear probing
    cdef size_t mask            # of its slots
    cdef size_t hit_count       # of all groups
    cdef Buffer superiors       # scratch space
    cdef array kept
    cdef size_t batches         # of groups; those of different batches are not compared

    cdef int offer(self, uint32_t id, const Features *features) except -1   # O(hits + log n)
    cdef array finish(self)     # the ids, in no order
