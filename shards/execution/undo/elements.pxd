"""How each type's edits (shards/types/edits) are recorded and reverted.

Reverting goes through the ordinary mutators, so snapshots and slot migrations in progress see it.
It restores contents and encoding, but not the order within a hash table or a list's node layout.
"""

from shards.execution.undo.records cimport Records, UndoRecord
from shards.keyspace.store cimport Key, Store
from shards.types.edits cimport Edit
from shards.types.kinds cimport EntryType

# Record what an edit is about to change. O(the elements)
cdef void record_edit(Records *records, EntryType type, const Edit *edit) noexcept nogil
# Revert one record. The key holds the value as that edit left it.
cdef void revert_record(Store *store, const Key *key, const UndoRecord *record) noexcept
