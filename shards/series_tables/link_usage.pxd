"""Tells a linked key's shard how much its source is used, which may be on another shard.

This is only a hint for eviction. It is in shared memory, and names may share an entry.
"""

from libc.stdint cimport uint32_t

# `usage` is the source's LRU clock or LFU counter, as in its entry.
cdef void share_usage(const char *key, size_t n, uint32_t usage) noexcept nogil
cdef bint find_usage(const char *key, size_t n, uint32_t *usage) noexcept nogil
