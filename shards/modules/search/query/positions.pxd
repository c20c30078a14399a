"""Phrases, SLOP, INORDER and the distances between terms, from the documents' word numbers.

A document's fields follow each other in schema order.
"""

cimport cython
from libc.stdint cimport int64_t, uint32_t

from protocol.buffer cimport Buffer


@cython.final
cdef class Positions:
    cdef list fields            # the Vocabulary of every TEXT field
    cdef object check           # raises at the deadline
    cdef int64_t field_distance
    cdef Buffer texts           # FieldText, for the current document
    cdef Buffer numbers         # uint32_t
    cdef Buffer targets         # Target
    cdef Buffer parts           # Part
    cdef size_t work            # words read since the last check

    # The root of the summed squared distances of consecutive parts, and at least 1.
    cdef double spread(self, uint32_t id) except -1


# The documents with a window that has all parts, and at most `slop` other words. A negative slop
# is unlimited. O(P W) for P parts and W words in the documents
cdef close_together(list fields, list parts, among, int64_t slop, bint in_order, bint phrase, check)
