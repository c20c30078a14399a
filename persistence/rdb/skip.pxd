"""Skipping RDB values, for keys that have expired or belong to another shard."""

from libc.stdint cimport uint8_t

from persistence.rdb.reader cimport Reader


# Go past a value of which nothing but its length is looked at. False: it is broken, or unknown.
cdef bint skip_value(uint8_t type, Reader *reader) noexcept nogil
# Skip the state of idempotent producers (XADD IDMP) that ends a stream of Redis 8.6 or later.
cdef void skip_producers(Reader *reader) noexcept nogil
