"""Bytes that arrive in pieces. They are kept in a Blob, so a value among them needs no copy."""

from shards.memory.blob cimport Blob


cdef class Assembly:
    cdef Blob *blob             # one reference; it may only grow while that is the only one

# A read-only Blob for these bytes of `whole`, which it keeps alive.
cdef Blob *blob_slice(Blob *whole, const char *data, size_t n) noexcept nogil
