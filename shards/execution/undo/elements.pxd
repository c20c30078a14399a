"""How a core type's edits (shards/types/edits) are recorded and reverted.

Reverting goes through the ordinary mutators, so snapshots and slot migrations in progress see it.
It restores contents and encoding, but not the order within a hash table or a list's node layout.
"""

from shards.execution.undo.records cimport Records, UndoRecord
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Key, Store
from shards.types.edits cimport Edit

cdef struct UndoHooks:
    # Record what an edit is about to change. O(the elements)
    void (*record)(Records *records, const Edit *edit) noexcept nogil
    # Revert one record. The entry holds the value as that edit left it.
    void (*revert)(Store *store, const Key *key, Entry *entry, const UndoRecord *record) noexcept
    # Optional: the first bytes of a value change unannounced, so they are saved and restored.
    size_t header_bytes
    void (*restore_header)(void *value, const void *header) noexcept nogil
