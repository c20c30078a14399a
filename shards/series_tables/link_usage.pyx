"""See link_usage.pxd."""

import mmap

from cpython.buffer cimport PyBUF_WRITABLE, PyObject_GetBuffer
from libc.stdint cimport uint32_t

from shards.series_tables.link_windows cimport key_code

cdef enum:
    ENTRIES = 1 << 20

cdef Py_buffer view             # keeps the mapping, which forked processes inherit
PyObject_GetBuffer(mmap.mmap(-1, ENTRIES * sizeof(uint32_t)), &view, PyBUF_WRITABLE)


cdef inline uint32_t *entry_for(const char *key, size_t n) noexcept nogil:
    """It holds the usage plus one, or 0."""
    return <uint32_t *>view.buf + key_code(key, n) % ENTRIES


cdef void share_usage(const char *key, size_t n, uint32_t usage) noexcept nogil:
    entry_for(key, n)[0] = usage + 1


cdef bint find_usage(const char *key, size_t n, uint32_t *usage) noexcept nogil:
    cdef uint32_t found = entry_for(key, n)[0]
    usage[0] = found - 1
    return found != 0
