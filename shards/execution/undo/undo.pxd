"""The undo log of one transaction or script in this shard: `Undo`.

    undo.begin()        start or resume recording changes
    undo.end()          pause, so that other clients can run; the keys stay locked
    undo.forget()       commit: everything becomes one AOF record
    undo.put_back()     roll back to before the first `begin`; nothing is logged

It consumes effects (shards/lane/effects) between `begin` and `end`. Each key is saved before its
first change, at a cost of O(what changes) whatever its size (values.pxd). A flushed database is
kept instead of freed.

Contract
1. At most one Undo is between its `begin` and `end`.
2. Whatever it changes is locked for its owner until after `forget` or `put_back`: keys
   exclusively, whole databases by an exclusive lock on the shard.
3. Inside a running command (EVAL), `begin` comes before anything that the command may log; `end`
   sets that command aside, and the next `begin` resumes it. `forget` and `put_back` may come inside.
4. Its memory counts as used memory, but not towards maxmemory (execution/state/memory_limit).
5. A rollback leaves no trace. Keys that expired or were evicted come back, so that their next
   removal is logged and announced. WATCH and tracking defer their work (`deferred_for`). The owner
   withholds Pub/Sub messages, keyspace events included (shards/lane/channels).
"""

from libc.stdint cimport uint32_t, uint64_t

from shards.execution.undo.values cimport Saved, SavedValues
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Store
from shards.lane.effects cimport Consumer, EffectsState

cdef enum ImageKind:
    IMAGE_KEY = 0
    IMAGE_DATABASE = 1          # it was emptied
    IMAGE_SWAP = 2              # two databases have changed places

cdef struct Image:              # of what was there before a change
    ImageKind kind
    uint32_t database           # physical; IMAGE_SWAP: the first one, logical
    uint32_t other              # IMAGE_SWAP: the second one
    uint32_t before             # with the same place in the index: 1 + its number; 0: none
    uint32_t slot
    bint flushed                # the key's database was emptied since; the name means a new key
    uint64_t hash
    char *name                  # owned: of a key that was absent
    size_t length
    Saved *saved                # owned; NULL: the key was absent
    Database *emptied           # owned

cdef struct UndoLog:
    Store *store
    void *deferred              # borrowed: Undo.deferred
    SavedValues values
    Image *images               # owned: oldest first
    uint32_t count
    uint32_t size
    uint32_t *index             # owned, [size], by hash: 1 + the number of the last image; 0: none
    bint rolling_back

cdef class Undo:
    cdef Keyspace keyspace
    cdef UndoLog log
    cdef Consumer consumer
    cdef EffectsState aside     # the commands under way, between `end` and the next `begin`
    cdef dict deferred          # class -> its instance
    cdef readonly bint active   # between `begin` and `end`
    cdef bint begun             # and neither forgotten nor put back
    cdef bint outer             # the command that its stretches are parts of is its own
    cdef tuple mark             # in the log, where it began inside of another command
    cdef uint64_t changes       # what it has added to the store's counters
    cdef uint64_t expired

    cpdef int begin(self) except -1
    cpdef int end(self) except -1
    cpdef int forget(self, uint64_t transaction=*) except -1
    cpdef int put_back(self) except -1
    cdef void _leave(self) noexcept
    cdef void _clear(self) noexcept


cdef inline bint is_tentative(const Store *store) noexcept nogil:
    """Whether the running command may still be rolled back."""
    return store.hooks.keeper != NULL

# While `is_tentative`: the active Undo's instance of a class, created on first use. Its `commit()`
# or `rollback()` is called once the outcome is known.
cdef object deferred_for(const Store *store, type kind)
