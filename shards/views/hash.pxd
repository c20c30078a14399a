"""Hashes of a keyspace as Python sees them."""

from shards.types.hash cimport Hash
from shards.views.view cimport View


cdef class HashView(View):
    cdef bint has_due               # opening it for a write left some expired fields in place

    cdef bint load(self, Hash *hash) noexcept
    cdef int save(self, const Hash *hash) except -1
