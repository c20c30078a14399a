"""Who waits for which keys of a shard, in which order, and until when.

    waiter = blocking_add(table, ...)           a command found nothing, and waits for its keys
    blocking_ready_next(table)                  a key that may have something by now
    blocking_expired(table, now_ms)             a waiter whose time is up
    blocking_remove(table, waiter)              it waits no more; the caller frees it

Contract
1. A key's queue is by its logical database and name, in the order in which its waiters came. Nobody who
   waits for a key is in its queue twice. What a waiter wants (list, sorted set, stream) is looked at
   when the key is ready: waiters for other types stay where they are.
2. A key is noted as ready when it is made, when a stream has got an entry or lost a group, and, for
   those that wait `on_removal`, when it goes. Each key is noted once, in the order of the first note.
   Notes come from the effects (shards/lane/effects); while nobody waits, nothing listens.
3. A note keeps its queue alive, even if all its waiters leave meanwhile.
4. A waiter has one owner: a link and a client's slot there, a slot at the shard's port, or the id of a
   worker's transaction. It is found by that, and an owner waits once.
5. Times are monotonic milliseconds. A waiter's time is up once the clock is beyond its deadline, as in Redis.

Adding and removing costs O(keys + log(waiters)). Nothing here knows commands.
"""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from actors.ipc.contention cimport Contention
from protocol.envelope cimport CommandHeader, RunHeader
from shards.keyspace.entry cimport Entry
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Key, Store
from shards.lane.effects cimport Consumer
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport IdTree

cdef enum:
    LINK_PORT = 0xFFFFFFFF      # the `link` of an owner at the shard's own port

cdef struct Waiter:             # one allocation: then its places, and its command's raw bytes
    uint64_t owner              # link << 32 | the client's slot; or claim_owner()
    uint32_t link               # its worker's, or LINK_PORT
    int64_t deadline_ms         # 0: none
    int64_t since_ns            # monotonic: when it began to wait, here or in another shard
    uint32_t count              # places
    uint8_t wants               # shards.lane.handler.Wanted
    bint on_removal             # it wants to be run as well when a key of it goes
    uint64_t length_min         # of a list that can serve it; 0: any
    RunHeader run               # its command's
    CommandHeader command
    void *session               # borrowed; at the shard's port
    uint64_t transaction        # of a worker that waits on several shards: its id; 0: the shard serves it
    bint claimed                # the worker has its turn: its keys are locked for it, or will be
    bint paused                 # it does not want to be told

cdef struct Place:              # of a waiter in the queue of one key
    Waiter *waiter
    KeyQueue *queue
    Place *previous
    Place *next

cdef struct KeyQueue:           # one allocation: then the key
    KeyQueue *chain             # in the table of keys
    KeyQueue *next_ready
    Place *first
    Place *last
    Place *finger               # at or near the latest insertion; NULL: the queue is empty
    uint32_t waiters
    uint32_t on_removal         # so many of them
    uint32_t database           # logical
    bint ready                  # it is noted
    uint32_t pinned             # so many look at it
    uint64_t hash
    size_t length

cdef struct BlockingTable:
    Store *store
    Consumer consumer
    bint listens                # it is attached
    uint32_t growth_waiters     # those with a `length_min`, which an existing key can wake
    KeyQueue **keys             # owned, key_size (a power of two) chains
    uint32_t key_size
    uint32_t key_count          # keys that somebody waits for, and those that are noted
    uint32_t waited_keys        # that somebody waits for
    Contention *contention      # where those are published; or NULL
    uint32_t removal_keys       # and of those, for its removal as well
    Pool pool                   # of the two trees
    uint64_t bytes              # the pool's total
    IdTree owners               # (owner, 0) -> Waiter, owned
    IdTree timers               # (deadline, owner) -> Waiter
    uint32_t claimants          # how many of the waiters are workers'
    KeyQueue *ready_first       # the noted keys, linked by `next_ready`
    KeyQueue *ready_last

cdef inline uint64_t claim_owner(uint64_t transaction) noexcept nogil:
    """The owner of a worker's waiter: no link has so high a number."""
    return transaction | <uint64_t>1 << 63


cdef inline Place *places_of(Waiter *waiter) noexcept nogil:
    return <Place *>(waiter + 1)


cdef inline char *raw_of(Waiter *waiter) noexcept nogil:
    return <char *>(places_of(waiter) + waiter.count)


cdef inline const char *key_of(const KeyQueue *queue) noexcept nogil:
    return <const char *>(queue + 1)


# A waiter with room for so many keys, and a copy of its command; not in the table yet.
# Free it with free().
cdef Waiter *waiter_new(uint32_t keys, const char *raw, size_t n) noexcept nogil
# Queue it for one more key, by `since_ns`; one that it has been queued for already is passed over.
cdef void blocking_queue(BlockingTable *table, Waiter *waiter, const char *key, size_t n) noexcept nogil
# Both steps, for a list of keys.
cdef Waiter *waiter_on(BlockingTable *table, uint32_t database, list keys, int wants,
                       bint on_removal, bytes raw, int64_t since_ns=*) except NULL
# All its keys are queued: it waits from now on.
cdef void blocking_add(BlockingTable *table, Waiter *waiter) noexcept nogil
cdef void blocking_remove(BlockingTable *table, Waiter *waiter) noexcept nogil
cdef Waiter *blocking_find(const BlockingTable *table, uint64_t owner) noexcept nogil
cdef list blocking_owners(const BlockingTable *table)
# The earliest deadline; 0: there is none.
cdef int64_t blocking_deadline(const BlockingTable *table) noexcept nogil
cdef Waiter *blocking_expired(const BlockingTable *table, int64_t now_ms) noexcept nogil
# Note a key by hand, for those who wait for it.
cdef void blocking_note(BlockingTable *table, uint32_t database, const Key *key,
                        bint removed) noexcept nogil
# The next noted key, which is noted no more, but stays until `blocking_done`; NULL: there is none.
cdef KeyQueue *blocking_ready_next(BlockingTable *table) noexcept nogil
cdef void blocking_done(BlockingTable *table, KeyQueue *queue) noexcept nogil
# The queue of a key, or NULL. Increment `pinned` to keep it until `blocking_done`.
cdef KeyQueue *blocking_queue_of(const BlockingTable *table, uint32_t database, const Key *key) noexcept nogil
# Iterate over all queues, starting from NULL.
cdef KeyQueue *next_queue(const BlockingTable *table, const KeyQueue *queue) noexcept nogil
# The entry of a queue's key in a physical database, or NULL.
cdef Entry *entry_in(Store *store, const KeyQueue *queue, uint32_t physical) noexcept nogil
# Note all keys that somebody waits for.
cdef void blocking_note_all(BlockingTable *table, Waiter *waiter) noexcept nogil

cdef inline bint blocking_is_due(const BlockingTable *table) noexcept nogil:
    """Whether a key is noted."""
    return table.ready_first != NULL


cdef class Blocking:
    """The table of one shard, for its owner and for tests."""
    cdef BlockingTable table
    cdef Keyspace keyspace      # whose store it is
