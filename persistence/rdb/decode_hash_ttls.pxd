"""Decoding hashes with field TTLs (hash_ttls.pxd). Expired fields are loaded like any other."""

from libc.stdint cimport uint8_t, uint64_t

from persistence.rdb.reader cimport Reader
from shards.types.hash cimport Hash

# Fill an empty hash, which the caller frees if this fails.
cdef bint decode_hash_ttls(Hash *hash, uint8_t type, Reader *reader) noexcept nogil
# Add whole fields while there are bytes, up to `left` of them.
cdef void add_timed_fields(Hash *hash, uint8_t type, uint64_t base, Reader *reader,
                           uint64_t *left) noexcept nogil
