"""Client-side caching: which clients have read which keys, and the invalidations due to them.

    find        a client's tracker, for the commands of one run             O(1)
    remember    it has read a key                                           O(its readers) at worst
    a change    arrives as an effect, and invalidates the key once for each reader
    listen      a process has tracking clients, and wants broadcasts for these prefixes
    flushed     a database was emptied: every listening process is told

Invalidations wait in two buffers per process, as entries of protocol/envelope.pxd. `now` follows
the running command's reply, and `later` (broadcasts) the next message; batch/answers sends them.
The process decides which client gets what, and ignores unknown ones (sessions/push/tracking).

The table consumes effects while anybody tracks. As in Redis it ignores databases. `sweep` gradually
removes the clients that have disconnected.
"""

from libc.stdint cimport uint32_t, uint64_t

from protocol.buffer cimport Buffer
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.lane.effects cimport Consumer
from shards.memory.allocation cimport Pool
from shards.types.dict cimport Dict

cdef enum:
    LIMITED_AT_ONCE = 100       # keys evicted after a command, as in Redis

cdef struct Told:               # a process with clients
    Buffer now
    Buffer later
    size_t entry_at             # in `now`: the entry of the current change
    uint64_t change             # the number of that change
    bint lost                   # it does not read, so its invalidations were dropped
    bint listens                # it has tracking clients, and is told of flushes

cdef struct TrackingTable:
    Store *store
    Dict *keys                  # owned: key -> sorted array of trackers
    Pool pool
    uint64_t bytes              # the pool's total
    uint64_t items              # trackers in all these arrays
    Buffer scratch              # the array being rebuilt
    void *prefixes              # borrowed: Tracking.prefixes; NULL while that is empty
    Told *told                  # owned, by link
    uint32_t told_size
    Told port                   # the clients of this shard's own port
    uint64_t changes
    uint64_t current            # the client whose command is running, or 0
    bint due                    # some `now` has entries
    bint later

cdef class Tracking:
    cdef Keyspace keyspace
    cdef TrackingTable table
    cdef Consumer consumer
    cdef public object on_attached      # called when `attached` changes; or None
    cdef readonly bint attached
    cdef public uint64_t keys_max       # this shard's share of tracking-table-max-keys; 0: no limit
    cdef dict clients                   # client ID -> link
    cdef dict prefixes                  # link -> list, if it has any
    cdef uint64_t cursor                # of the sweep
    cdef int unswept                    # times that it has yet to reach the end

    # A tracker is a client's ID and link in one number, and never 0.
    cdef uint64_t find(self, uint64_t id, uint32_t link) noexcept
    cdef int limit(self, uint32_t count) except -1

# A process has to flush all its clients' caches.
cdef void note_all(Told *told, uint64_t by, uint64_t transaction) noexcept nogil
# A watched key has changed. This is only for CLIENT LIST: EXEC asks for itself.
cdef void note_watcher(TrackingTable *table, uint32_t link, uint64_t id) noexcept nogil
cdef void remember(TrackingTable *table, uint64_t hash, const char *key, size_t n,
                   uint64_t tracker) noexcept nogil
