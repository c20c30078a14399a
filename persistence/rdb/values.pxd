"""Encodes a key's value through its type's hooks. O(bytes)"""

from libc.stdint cimport uint8_t

from persistence.rdb.encode cimport Compression
from protocol.buffer cimport Buffer
from shards.keyspace.entry cimport Entry

cdef uint8_t rdb_type(const Entry *entry) noexcept nogil
# The value of an entry, without its type.
cdef void encode_value(Buffer *out, const Entry *entry, Compression compress) noexcept nogil
# The same, for a caller that has its `rdb_type` already.
cdef void encode_as(Buffer *out, const Entry *entry, uint8_t type,
                    Compression compress) noexcept nogil
# Type and value, as Redis 7.0 reads them.
cdef void encode_for_70(Buffer *out, const Entry *entry, Compression compress) noexcept nogil
