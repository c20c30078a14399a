"""Client-side caching: who has read which keys, and hears that they have changed.

    find        the place of a client, for the commands of one run       O(1)
    remember    it has read these keys                                   O(keys)
    a change    is heard through the effects; whoever has read the key is noted to be told, once
    listen      a process has clients that track, and wants to hear of all keys that begin so, read or not
    flushed     all keys of a database have gone: everybody who listens is told

What is to be told waits in a buffer for each process with clients, as entries of protocol/envelope.pxd:
`now` goes after the reply of the command that runs, `later` (broadcasts) when all that has come is
executed. shards/execution/batch/answers sends them. Which client wants what, and in which form, is that process's to
know (sessions/push/tracking): here are only the ids.

The table is a consumer of effects, attached while it has keys or prefixes. It is cut up into segments by the
keys' hashes, so that none takes long to grow. As in Redis it ignores databases. The entries of a client that has
gone (`forget`) are removed gradually (`sweep`), or when a key's list would have to grow.
"""

from libc.stdint cimport uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.lane.effects cimport Consumer
from shards.memory.allocation cimport Pool

cdef enum:
    SEGMENTS = 4096             # a power of two
    LIMITED_AT_ONCE = 100       # keys given up after a command, as in Redis

cdef struct TrackedKey:         # then the clients' places, uint32_t[size], then the key
    uint32_t hash               # its upper half
    uint32_t length
    uint32_t count
    uint32_t size

cdef struct Segment:
    TrackedKey **keys           # owned; open addressing by `hash`, NULL: free
    uint32_t size               # a power of two, or 0
    uint32_t count

cdef struct Tracker:            # a client
    uint64_t id
    uint32_t link               # of its worker, or LINK_PORT
    uint32_t items              # keys that have it in their list
    bint gone

cdef struct Told:               # a process with clients
    Buffer now
    Buffer later
    size_t entry_at             # in `now`: the entry of the change that is being noted
    uint64_t change             # whose number this is
    bint lost                   # it does not read: what it was to be told is forgotten
    bint listens                # has clients that track, so it hears when all keys have gone

cdef struct Prefix:
    uint32_t link
    uint32_t length
    char *data                  # owned

cdef struct TrackingTable:
    Store *store
    Segment *segments           # owned, SEGMENTS of them; NULL until first used
    Pool pool
    uint64_t bytes              # the pool's total
    uint64_t keys
    uint64_t items              # places of clients in keys' lists
    Tracker *trackers           # owned, by place; 0 is nobody's
    uint32_t trackers_size
    uint32_t gone               # trackers that are, and are still in lists
    Prefix *prefixes            # owned
    uint32_t prefix_count
    Told *told                  # owned, by link; told_size of them
    uint32_t told_size
    Told port                   # the clients at this shard's own port
    uint64_t changes
    uint64_t current            # the client whose command runs; 0: nobody's does
    bint due                    # somebody is to be told something now
    bint later                  # or later

cdef class Tracking:
    cdef Keyspace keyspace
    cdef TrackingTable table
    cdef Consumer consumer
    cdef public object on_attached      # called with whether the runner has to tell whose commands run; or None
    cdef readonly bint attached
    cdef public uint64_t keys_max       # tracking-table-max-keys, this shard's share; 0: no limit
    cdef list free_places
    cdef dict by_id                     # client id -> place
    cdef list leaving                   # places of clients that have gone and are still in lists
    cdef uint32_t sweep_at
    cdef list doomed                    # addresses of segments that were given up and are not freed yet
    cdef uint32_t doomed_at             # of the first of them

    cdef uint32_t find(self, uint64_t id, uint32_t link) noexcept
    cdef int limit(self, uint32_t count) except -1
    cpdef int add_link(self, uint32_t link) except -1
    cdef int attach(self) except -1
    cdef int _clear(self) except -1
    cdef int _free_segments(self, uint32_t count) except -1

# A process has to forget all that its clients keep.
cdef void note_all(Told *told, uint64_t by, uint64_t transaction) noexcept nogil
# A key that a client watches has changed: its process shows that, and EXEC asks for itself.
cdef void note_watcher(TrackingTable *table, uint32_t link, uint64_t id) noexcept nogil
# A client has read a key.
cdef void remember(TrackingTable *table, uint64_t hash, const char *key, size_t n,
                   uint32_t tracker) noexcept nogil
