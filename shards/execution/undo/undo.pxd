"""What a transaction or a script has changed in this shard, so that all of it can be put back: `Undo`.

    undo.begin()        what changes from now on is kept as it was
    undo.end()          commands of others run now; the keys stay locked, so that none of them sees or
                        changes what is still open. Any number of such stretches
    undo.forget()       it stays as it is now, and is logged: one record of all stretches
    undo.put_back()     all is as it was before the first `begin`; nothing of it is logged

A consumer of effects (shards/lane/effects), attached between `begin` and `end`. A key is copied before its
first change, with its expiry, usage and encoding, O(its size); a long string is not copied but shared. Of a large
collection only the elements are kept that change, if `foresee` was told of the command (reversals.pxd). A
database that is emptied is kept instead of freed. What is put back is no change: nobody is told.

Contract
1. One Undo at a time is between its `begin` and `end`.
2. What it has changed is locked for its owner from before the first change until after `forget` or
   `put_back`: keys alone, whole databases with the whole shard alone.
3. Within a command that runs (a script's), `begin` comes before anything that the command may log; `end`
   sets that command aside, and the next `begin` goes on with it. `forget` and `put_back` may come inside.
4. Memory for what is kept counts as used memory, but not towards maxmemory (execution/memory_limit).
"""

from libc.stdint cimport uint32_t, uint64_t

from shards.execution.undo.reversals cimport Reversal, Way
from shards.keyspace.entry cimport Entry
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Key, Store
from shards.lane.effects cimport Consumer, EffectsState
from shards.lane.handler cimport Argv

cdef enum ImageKind:
    IMAGE_KEY = 0
    IMAGE_DATABASE = 1          # it was emptied
    IMAGE_SWAP = 2              # two databases have changed places
    IMAGE_REVERSAL = 3          # of one command's change of a collection; further ones may follow

cdef struct Image:              # of what was there before a change
    ImageKind kind
    uint32_t database           # physical; IMAGE_SWAP: the first one, logical
    uint32_t other              # IMAGE_SWAP: the second one
    uint32_t before             # with the same place in the index: 1 + its number; 0: none
    uint32_t slot
    uint64_t hash
    char *name                  # owned: of a key that was absent, or of a reversal
    size_t length
    Entry *entry                # owned: a copy that is in no table, with its value; NULL: the key was absent
    Database *emptied           # owned
    Reversal *reversal          # owned

cdef struct UndoLog:
    Store *store
    Image *images               # owned: oldest first
    uint32_t count
    uint32_t size
    uint32_t *index             # owned, [size], by hash: 1 + the number of the last image there; 0: none
    uint32_t first              # older ones are not in the index: a database was emptied since
    uint64_t value_bytes_max    # a larger value is not copied, and then there is no way back; 0: no limit
    bint incomplete             # that has happened
    uint64_t foreseen[2]        # hashes of keys of which the command that runs changes no more than is kept
    uint32_t foreseen_count

cdef class Undo:
    cdef Keyspace keyspace
    cdef UndoLog log
    cdef Consumer consumer
    cdef EffectsState aside     # the commands under way, between `end` and the next `begin`
    # Of whoever will hardly ever have to put back: don't copy values larger than this; 0: copy all.
    cdef int spare(self, uint64_t value_bytes_max) except -1
    cdef readonly bint active   # between `begin` and `end`
    cdef bint begun             # and neither forgotten nor put back
    cdef bint outer             # the command that its stretches are parts of is its own
    cdef tuple mark             # in the log, where it began inside of another command
    cdef uint64_t changes       # counted by its stretches
    cdef uint64_t changes_before

    # Before a command that changes only what its way says of its first key, and after it.
    cdef void foresee(self, Way way, const Argv *argv) noexcept
    cdef inline void end_foresight(self) noexcept:
        self.log.foreseen_count = 0
    cdef void _keep(self, const Key *key, Way way, const Argv *argv) noexcept

    cpdef int begin(self) except -1
    cpdef int end(self) except -1
    cpdef int forget(self, uint64_t transaction=*) except -1
    cpdef int put_back(self) except -1
    cdef void _leave(self) noexcept
    cdef void _clear(self) noexcept
