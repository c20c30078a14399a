"""Shared memory in which each shard describes the keys that it would evict next.

Contract
1. The board is created before the first fork. Only a shard writes its own offer.
2. An offer is advice. Readers take no lock, and may see fields of two consecutive offers.
3. An offer counts only while the shard's MemoryState in the shared page is MEMORY_EVICTS. The
   supervisor clears that state when the shard dies.
4. The version changes whenever a shard publishes its offer or its memory usage.
5. Each live shard publishes its `rules`, with or without an offer. The supervisor withdraws them
   when the shard dies.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.page cimport LINE_BYTES, atomic_add, atomic_load

cdef enum:
    RULES_NONE = 0      # the shard is dead, or has no settings yet
    RULES_STARTING = 1  # it is loading for the first time
    RULES_FIRST = 2     # this and higher values are checksums of the eviction settings

cdef struct Offer:
    uint64_t threshold  # eviction score that its next victims reach
    double turnover     # fair-queueing clock: each eviction adds 1 / (its evictable keys)
    double finish       # the turnover after its next few evictions
    uint64_t bytes      # of the keys that it may evict
    uint64_t rules      # the settings under which it made this offer, or made none

cdef class EvictionBoard:
    cdef char *base     # owned mapping: the version, then one cache line per shard


cdef inline Offer *board_offer(EvictionBoard board, int shard) noexcept nogil:
    return <Offer *>(board.base + <size_t>(shard + 1) * LINE_BYTES)

cdef inline int64_t board_version(EvictionBoard board) noexcept nogil:
    return atomic_load(<int64_t *>board.base)

cdef inline void board_announce(EvictionBoard board) noexcept nogil:
    atomic_add(<int64_t *>board.base, 1)
