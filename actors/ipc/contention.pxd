"""What each shard publishes so that workers keep the wrong requests out of a bundle.

A bundle (protocol/bundles) executes as a unit. No blocked client can be served between its members,
and all of them wait if one does. A stale answer is safe: a client that blocks meanwhile is served
as if it had come after the bundle, and a lock that is taken meanwhile only delays it.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t

from actors.ipc.page cimport SHARDS_MAX
from actors.ipc.timeline cimport time_spans_in

cdef enum:
    AWAITED_CELLS = 4096        # a power of two
    HASHED_BYTES_MAX = 32       # at the end of a key

cdef struct Contention:         # of one shard, which is its only writer while it lives
    int64_t locked_since_ms     # the Unix time of its oldest open-ended lock; 0: it has none
    int64_t gap_end             # a position, or INT64_MAX; see shards/execution/batch/overtaking
    uint32_t awaited_keys       # that clients are blocked on
    char padding[44]
    uint32_t awaited[AWAITED_CELLS]     # the same keys, counted by `awaited_cell`


cdef inline Contention *contention_in(char *base, size_t size) noexcept nogil:
    """One for each shard. They precede the time spans in the mapping of actors/ipc/rounds."""
    return <Contention *>time_spans_in(base, size) - <size_t>SHARDS_MAX


cdef inline uint32_t awaited_cell(const char *key, size_t n) noexcept nogil:
    """FNV-1a. A key's slot will not do, since key groups can change it while a client waits."""
    cdef uint32_t mixed = <uint32_t>n
    cdef size_t at
    for at in range(n - min(n, <size_t>HASHED_BYTES_MAX), n):
        mixed = (mixed ^ <uint8_t>key[at]) * 16777619U
    return (mixed ^ mixed >> 16) & (AWAITED_CELLS - 1)


cdef inline void count_awaited(Contention *row, const char *key, size_t n,
                               int change) noexcept nogil:
    if row != NULL:
        row.awaited_keys += change
        row.awaited[awaited_cell(key, n)] += change
