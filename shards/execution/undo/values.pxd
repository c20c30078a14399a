"""The saved state of one key, from which a rollback restores it: `Saved`.

A compact value (inline string, listpack, intset) is copied. Any other stays where it is and is
*tracked* by its address, across RENAME and MOVE: each edit adds undo records (elements.pxd).

Tracking ends, and the Saved owns a value to which its records apply, when
- the value is deleted or overwritten: it is taken over instead of freed, O(1);
- it is converted to another encoding, or renamed to a key that another shard has lent: a copy;
- the records would cost more than the value: a copy. This bounds memory and rollback time.
A blob is shared copy-on-write instead of copied.
"""

from libc.stdint cimport uint64_t

from shards.execution.undo.records cimport Records
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Key, Store
from shards.types.edits cimport Edit
from shards.types.idtree cimport IdTree

cdef struct SavedValues:        # of one undo log
    Store *store
    IdTree tracked              # address of a value -> its Saved

cdef struct Saved:              # then a stream's header, then its entry unless that has FLAG_TAKEN
    Entry *entry                # in no table
    bint tracked                # the entry's value is still the keyspace's
    uint64_t charged            # to `store.kept`, for a value that is owned
    Records records

cdef Saved *save_entry(SavedValues *values, const Entry *entry) noexcept nogil
# These three ignore values that are not tracked.
cdef void save_edit(SavedValues *values, const Edit *edit) noexcept nogil
cdef void save_copy(SavedValues *values, const void *value) noexcept nogil
cdef bint save_dropped(SavedValues *values, const void *value) noexcept nogil   # True: taken over

# Whether an entry, which may be NULL, holds the tracked value.
cdef bint is_in_place(const Saved *saved, const Entry *entry) noexcept nogil
# Rollback: restore a key that is absent or in place. Commit: discard. Both free the Saved.
cdef void restore_saved(SavedValues *values, const Key *key, Saved *saved) noexcept
cdef void discard_saved(SavedValues *values, Saved *saved) noexcept nogil
