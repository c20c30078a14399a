"""Parcels for native code; what they are is in parcel.pyx."""

from libc.stdint cimport int64_t, uint8_t

from persistence.snapshot.frozen cimport Frozen
from protocol.buffer cimport Buffer
from shards.keyspace.entry cimport Entry
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport Store
from shards.lane.effects cimport Consumer

cdef struct Contents:           # of a parcel, in its bytes
    int64_t expire_ms           # or EXPIRE_NONE
    uint8_t type                # RDB's
    const uint8_t *value        # in RDB's format, not compressed
    size_t length

cdef class Lent:
    cdef Keyspace keyspace
    cdef Frozen *frozen         # owned; NULL: `parcel` has all of it, or it has ended
    cdef Consumer consumer      # of effects, for the case that a collection goes meanwhile
    cdef size_t piece_bytes     # about so many at a time
    cdef Buffer out             # the next piece
    cdef bytes parcel           # of what can't be written in pieces
    cdef bytes compressed       # a copy of a compressed entry, until its `parcel` is needed
    cdef size_t sent            # of its bytes

    cdef void end(self) noexcept
    cdef void watch(self) noexcept

# Whether a key's value goes in pieces. O(1)
cdef bint parcel_is_large(const Store *store, const Entry *entry) noexcept nogil
cdef void parcel_write(Buffer *out, const Entry *entry) noexcept nogil          # O(its size)
# Append one key for `unpack_small`; `entry` may be NULL.
cdef void parcel_add(Buffer *out, const Key *key, const Entry *entry) noexcept nogil
# The same with this string for a value, and the entry's TTL and usage.
cdef void parcel_add_string(Buffer *out, const Key *key, const Entry *entry, const char *data,
                            size_t n) noexcept nogil
# Make the key what the parcel says; no bytes: delete it. O(its size)
cdef int parcel_put(Store *store, const Key *key, const uint8_t *data, size_t n) except -1
cdef Contents parcel_contents(const uint8_t *data, size_t n) noexcept nogil     # n > 0
