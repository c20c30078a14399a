"""The time at which TTLs start, and that commands report (docs/internals/decisions/one-clock.md).

Only expiry uses `store.now_ms`. The two are equal unless the shard has fallen behind.
"""

from libc.stdint cimport int64_t

from shards.keyspace.store cimport Store

# How far `store.now_ms` is behind. The runner sets both together.
cdef int64_t expiry_lag_ms


cdef inline int64_t wall_ms(const Store *store) noexcept nogil:
    return store.now_ms + expiry_lag_ms
