"""maxmemory: admission of commands that need memory, and the choice of the shard that evicts.

The limit applies to all shards together. Each shard publishes its usage in the shared page and its
*offer* on the eviction board, and reads the others' once per batch if anything has changed.

Above the limit, a shard evicts its best candidate only if that scores at least the highest
threshold that another shard offers. Otherwise it admits the command and *defers* to that shard,
which notices the excess in its next batch or timer tick. Equal scores, which are all that the
random policies have, are settled by fair queueing: every shard loses the same fraction of its keys.

Shards do not apply a new policy, or finish loading, at the same moment. One that has other *rules*
is *undecided*: its keys may be the best victims, so the others defer to it, unless the container is
short of memory. That only delays eviction, and does not admit a write that they would refuse.

A shard never waits for another. If the excess passes the allowance because the other shard is slow
or stopped, it stops growing: it evicts its own keys to pay for its own writes, or refuses them.

maxmemory-eviction-tenacity bounds the time spent per command; `unfinished` says that work is left.
If no shard can evict, the server is *full*. Commands that may need memory (DENYOOM) are refused,
and the page says so for the workers, which check cross-shard commands and MULTI.
The same happens, without any eviction, while the container is nearly full (actors/ipc/pressure).

The memory of an empty shard counts once only, or many shards would fill a small limit. A dead
shard's usage stays in the page until its successor has loaded, so that others do not take it.

Memory *in transit* does not count, because Redis would not need it: undo records, and the positive
balances of all transit accounts. An account is charged whatever the keyspace grows by between
`begin_transit` and `end_transit`. Each transaction has one; slot moves and full syncs use
`TransitAccount`. When data changes shards, the source must publish its loss before the target
closes its account, so that the data is never counted twice.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.eviction_board cimport EvictionBoard
from actors.ipc.page cimport SharedPage
from shards.keyspace.eviction cimport Evictor
from shards.keyspace.expiring_bytes cimport ExpiringBytes
from shards.keyspace.store cimport Store

cdef struct Peers:                      # the other shards, as of this batch
    uint64_t used                       # bytes
    uint64_t undecided                  # bytes of those with other rules
    bint can_evict                      # at least one has an offer; the rest applies only then
    uint64_t evictable                  # bytes that they may evict, at most
    uint64_t threshold                  # the highest
    double finish                       # the earliest among those with that threshold

cdef class MemoryLimit:
    cdef readonly Evictor evictor
    cdef Store *store
    cdef object tracking
    cdef const uint64_t *tracked        # its bytes
    cdef public uint64_t search_bytes   # of the search indexes
    cdef SharedPage page                # None: this shard is the only one
    cdef EvictionBoard board            # likewise
    cdef int index                      # of this shard in both
    cdef int64_t version                # of the board when `peers` was read; -1: read it again
    cdef Peers peers
    cdef bint is_loading                # so it cannot evict yet
    cdef bint is_starting               # it is loading, and replaces no dead shard with data
    cdef uint64_t rules                 # see Offer
    cdef bint is_replaying              # an AOF, whose peaks are history: only `reserved` counts
    cdef int64_t reserved               # bytes that its predecessor used; 0 once loaded
    cdef readonly uint64_t maximum      # bytes, for all shards; 0: no limit
    cdef uint64_t empty_bytes           # what this shard uses without keys
    cdef uint64_t uncounted             # fixed overhead that the first shard already counts
    cdef int64_t transit                # the positive balances of all transit accounts
    cdef int64_t transit_base           # the keyspace's size at `begin_transit`
    cdef int transit_depth              # of nested `begin_transit` calls
    cdef ExpiringBytes expiring         # kept under a volatile policy
    cdef int64_t walked_ns              # when the timer last advanced it
    cdef uint64_t walked_changes        # the store's changes when the timer last began a walk
    cdef object pressure                # PRESSURE.state
    cdef const int64_t *level           # in it
    cdef const int64_t *is_refusing     # likewise
    cdef bint is_pressed                # this batch refuses what needs memory, whatever the keys use
    cdef bint is_full                   # the last `make_room` failed
    cdef uint64_t recent_cache_limit    # see `follow_cache_limit`
    cdef double turnover                # see Offer
    cdef uint64_t sampled_keys          # evictable keys when it last sampled them for its offer
    cdef uint64_t missed_bar            # a score that a fresh sample did not reach; 0: none
    cdef uint64_t ceiling               # its usage when the excess passed the allowance; 0: has not
    cdef bint nothing                   # the last attempt found nothing to evict
    cdef readonly bint unfinished       # it ran out of time
    cdef int64_t budget_ns              # for one command; -1: without limit
    cdef public object monitor          # sessions.slowlog.Monitor, or None: told of slow evictions
    cdef int64_t above_since            # monotonic ns; 0: memory is not above the limit
    cdef readonly int64_t above_ns      # how long it was above it, without this time

    cdef void count_also(self, object tracking, const uint64_t *bytes) noexcept
    cdef void refresh(self) noexcept
    cpdef void publish(self) noexcept
    cdef bint make_room(self) except -1
    cdef void begin_transit(self) noexcept
    cdef void end_transit(self, int64_t *balance) noexcept
    cdef void set_transit(self, int64_t *balance, int64_t bytes) noexcept
