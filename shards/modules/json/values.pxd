"""Converts between JSON text, Python values and the items of a tree.

A valid value is made of exactly None, bool, int (-2^63 to 2^64 - 1), finite float, str, list and
dict with str keys. All that `parse` returns is valid; `measure` validates anything else.
"""

from libc.stdint cimport uint32_t, uint64_t

from shards.memory.allocation cimport Pool
from shards.modules.json.node cimport Item

cdef extern from "Python.h":
    const char *utf8 "PyUnicode_AsUTF8AndSize"(object text, Py_ssize_t *length) except NULL

cdef struct Extent:
    uint64_t size               # see limits.py
    uint32_t depth              # 0 for a scalar

# Raises ValueError for invalid text.
cdef object loads(const char *text, size_t length)
# Raises ValueError for an invalid value, or one that is nested beyond LOADED_DEPTH_MAX.
cdef Extent measure(value) except *
# Build the item of a valid value. It borrows a string's text, and owns any node.
cdef Extent build(Pool *pool, value, Item *item) noexcept
cdef object to_python(const Item *item)
# Deep equality. If `exact`, an integer never equals a double.
cdef bint equals(const Item *item, value, bint exact) except -1
