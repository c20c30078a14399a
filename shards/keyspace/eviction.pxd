"""Which key goes when memory is full, by maxmemory-policy.

Like Redis (evict.c), it does not keep keys in order of their use. It draws a few keys of each
database for each one that is to go, and remembers the best candidates of earlier draws in a small
pool, so that the one that goes is among the best even with few samples. Unlike Redis, it draws for
several keys at once: almost all of the cost is waiting for memory, and these waits overlap.

Contract
1. It removes keys by `store_remove`, so effects hear of them as of any other removal. It runs
   between two commands only.
2. A key that somebody has locked stays.
3. Amortised O(samples x databases) for each key that goes.
4. Scores are comparable between shards. Only those of the density policies depend on when a key
   was sampled, and they only grow while it is unused.
5. The receipts of `shardctl undo` go only if no other key can. Without them, a repeated undo would
   restore its keys twice.
6. With cache-databases, only keys of those go. They are the numbers that clients see, and are
   looked up again for each victim, so no SWAPDB or rollback can expose another database.
"""

from libc.stdint cimport int64_t, uint16_t, uint32_t, uint64_t

from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Key, Store

cdef enum:
    CANDIDATES_MAX = 32
    DRAWS_MAX = 16              # at once, in each database
    DRAWN_MAX = 128             # keys of one database at once, whatever maxmemory-samples is

cdef enum Evicted:
    EVICTED_KEY = 0
    EVICTED_NONE = 1            # the policy has no key to offer
    EVICTED_LOCKED = 2          # only such as are locked now
    EVICTED_OUTRANKED = 3       # no key of a fresh sample reaches the required score

cdef struct Candidate:
    uint64_t score              # the higher, the better to evict
    uint64_t bucket             # looked up in its slot's table, as it may have gone since
    uint64_t hash               # as much of it as that takes
    uint32_t slot
    uint32_t database           # physical

cdef class Evictor:
    """Evicts the keys of one store, one at a time."""
    cdef object keyspace                # keeps the store
    cdef Store *store
    cdef readonly bytes policy
    cdef readonly uint32_t samples      # maxmemory-samples
    cdef bint evicts                    # the policy is not noeviction
    cdef bint expiring                  # volatile-...: only keys with a TTL
    cdef bint random
    cdef bint by_ttl
    cdef bint by_density
    cdef int64_t lfu_until_ms           # when the last LFU policy ended; 0: there was none
    cdef bytes cache_list               # owns `caches`
    cdef const uint16_t *caches         # the logical databases to evict from; NULL: all
    cdef uint32_t cache_count
    cdef uint32_t neighbours            # keys that a draw takes
    cdef uint32_t draws                 # at once
    cdef uint32_t due                   # keys that may go before others are drawn
    cdef Candidate pool[CANDIDATES_MAX] # the best last
    cdef uint32_t count                 # of candidates
    cdef uint64_t threshold             # the score that the best keys of the last sample reach
    cdef readonly uint64_t evicted      # keys, since the start or the last reset
    cdef bint is_last_try

    cdef uint64_t evictable_keys(self) noexcept
    cdef uint64_t database_bytes(self) noexcept
    cdef void sample(self) noexcept
    cdef Evicted evict_one(self, uint64_t bar) noexcept
    cdef bint _take_best(self, uint64_t bar) noexcept
    cdef uint64_t _score(self, const Entry *entry) noexcept
    cdef bint _draw(self) noexcept
    cdef void _draw_from(self, uint32_t database) noexcept
    cdef void _offer(self, const Candidate *candidate) noexcept


cdef inline uint32_t covered_count(Evictor evictor) noexcept:
    if not evictor.evicts:
        return 0
    return evictor.store.database_count if evictor.caches == NULL else evictor.cache_count


cdef inline uint32_t covered(Evictor evictor, uint32_t i) noexcept:
    """The physical number of one of the databases that the policy covers."""
    return i if evictor.caches == NULL else evictor.store.physical[evictor.caches[i]]


cdef inline bint is_covered(Evictor evictor, uint32_t physical) noexcept:
    cdef uint32_t i
    for i in range(evictor.cache_count):
        if covered(evictor, i) == physical:
            return True
    return evictor.caches == NULL
