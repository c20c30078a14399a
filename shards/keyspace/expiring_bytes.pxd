"""Measures how much memory the keys with a TTL take, by walking them a few at a time.

Keeping that sum would cost every write something, and a sample misses a few large keys. A walk is
exact as of its start. Whatever the shard has gained since then counts as expiring, so the result
errs only upwards, and only until the next walk ends.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from shards.keyspace.store cimport Store

cdef struct ExpiringBytes:          # all zero at first
    uint64_t expiring               # these two are from the last complete walk
    uint64_t lasting
    # the current walk
    bint is_walking
    uint32_t database, slot
    uint64_t cursor, found
    uint64_t total                  # all the shard's bytes when it began

# Continue the walk for about `keys` keys, or begin one. `total` is the bytes of all keys now.
cdef void walk_expiring(ExpiringBytes *walk, Store *store, uint64_t total, int64_t keys) noexcept


cdef inline uint64_t expiring_bytes(const ExpiringBytes *walk, uint64_t total) noexcept:
    return min(max(walk.expiring, total - min(walk.lasting, total)), total)
