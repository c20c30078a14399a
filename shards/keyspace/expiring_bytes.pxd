"""Measures how much memory the keys with a TTL take, by walking them a few at a time.

Keeping that sum would cost every write something, and a sample misses a few large keys. A walk is
exact as of its start. Until the next one ends, its result is scaled by the number of keys with a
TTL, and can grow by no more than the shard has.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from shards.keyspace.store cimport Store

cdef struct ExpiringBytes:          # all zero at first
    uint64_t expiring               # these three are from the last complete walk
    uint64_t lasting
    uint64_t keys                   # with a TTL
    # the current walk
    bint is_walking
    uint32_t database, slot
    uint64_t cursor, found, found_keys
    uint64_t total                  # all the shard's bytes when it began

# Continue the walk for about `keys` keys, or begin one. `total` is the bytes of all keys now.
cdef void walk_expiring(ExpiringBytes *walk, Store *store, uint64_t total, int64_t keys) noexcept
# Estimate the bytes of the keys with a TTL. O(databases)
cdef uint64_t expiring_bytes(const ExpiringBytes *walk, const Store *store, uint64_t total) noexcept
