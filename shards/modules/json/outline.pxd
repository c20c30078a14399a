"""Measures a document without parsing it, which can take 30 times the memory of its text.

For valid input the results are those of `values.measure`, except that a repeated name counts each
time. Invalid input gives some result, and is left to the parser.
"""

from libc.stdint cimport uint32_t, uint64_t

cdef class Outline:
    cdef readonly uint64_t size     # see limits.py
    cdef readonly uint32_t depth

# O(bytes)
cdef uint64_t text_size(const char *text, size_t length, uint32_t *depth_max) noexcept
