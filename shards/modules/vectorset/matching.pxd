"""Runs a compiled FILTER expression (filters.py) on an element's attribute."""

from protocol.buffer cimport Buffer
from shards.modules.vectorset.elements cimport Bytes, Element

cdef struct Filter:
    Bytes program               # borrowed
    Buffer stack
    Buffer left                 # the operands of an operation, without escapes
    Buffer right
    Buffer members              # of the program's long lists, sorted by hash

cdef void filter_init(Filter *filter, Bytes program, size_t depth) noexcept nogil
cdef void filter_free(Filter *filter) noexcept nogil
# False if the attribute lacks a field that the expression names. O(fields x the attribute)
cdef bint matches(Filter *filter, const Element *element) noexcept nogil
