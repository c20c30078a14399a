"""WATCH: the keys that clients watch, and the clients for which one has changed.

    watches.watch(client_id, database, key)
    watches.unchanged(client_id)    -> whether EXEC may run; O(keys watched)
    watches.unwatch(client_id)

The table consumes effects (shards/lane/effects) while any key is watched. Once one of a client's
keys has changed, the client is *dirty* and watches nothing more. An unknown client counts as dirty,
because this shard may have restarted.

As in Redis, deleting a key that had already expired when it was watched is not a change. A key that
expires afterwards has changed, whether or not it has been deleted.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from shards.execution.state.tracking cimport Tracking
from shards.keyspace.keyspace cimport Keyspace
from shards.lane.effects cimport Consumer

cdef struct Node:               # the first member of an entry in a Chains
    Node *next
    uint64_t hash

cdef struct Chains:             # a hash table with chaining
    Node **buckets              # owned
    size_t size                 # a power of two
    size_t count

cdef class Watches:
    cdef Keyspace keyspace
    cdef Tracking tracking      # tells clients' processes, for CLIENT LIST; or None
    cdef Consumer consumer
    cdef Chains watchers        # owned, by client ID
    cdef Chains keys            # owned, by name and database
    cdef uint64_t serial        # of the newest watcher
    cdef public uint32_t link   # of the client that calls `watch` next

    cpdef watch(self, uint64_t client_id, int database, bytes key)
    cpdef bint unchanged(self, uint64_t client_id) except -1
    cpdef int unwatch(self, uint64_t client_id) except -1
    cdef list keys_of(self, uint64_t client_id)

# The earliest deadline of a client's watched keys, or INT64_MAX; 0 if one has changed. O(keys)
cdef int64_t watches_hold_until(Watches watches, uint64_t client_id) except -1
