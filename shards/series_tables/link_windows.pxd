"""Lets appends to linked keys (links.pxd) skip their transaction, and keeps that free of races.

A key's *window* is the range of timestamps whose appends need no other key: the open bucket of its
rules. A worker sends such an append like any single-key command. All of this is in shared memory.

Contract
1. A transaction *announces* a key before it moves the window or creates a link. From then on, all
   appends to the key are transactions.
2. It then waits for a grace period, as in RCU: until every other worker has sent what it had routed
   before. Only then does it request its locks, so those commands come first in the global order.
3. The key's shard forgets the window when it moves, and publishes the new one after the commit.
4. Windows are a cache, and may be evicted. Only processes that have joined as workers use them.
"""

from libc.stdint cimport int64_t, uint64_t

cdef extern from *:
    # An append at the current time fits a window only if that lasts this much longer.
    const int64_t NOW_MARGIN_MS "16"

cdef struct Window:             # inclusive
    int64_t first
    int64_t last

cdef uint64_t key_code(const char *key, size_t n) noexcept nogil

# For shards
cdef void publish_window(uint64_t code, Window window) noexcept nogil
cdef void forget_window(uint64_t code) noexcept nogil

# For workers. Call `begin_routing` before reading a mark, a window or an announcement, and
# `end_routing` when all commands have been sent.
cdef void begin_routing() noexcept nogil
cdef void end_routing() noexcept nogil
cdef bint is_flush_awaited() noexcept nogil
cdef bint has_windows() noexcept nogil
cdef bint find_window(uint64_t code, Window *window) noexcept nogil
cdef bint is_announced(uint64_t code) noexcept nogil
