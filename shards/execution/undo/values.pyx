"""Save and restore the state of keys; see values.pxd."""

from libc.stdint cimport int64_t, uint8_t, uint64_t
from libc.string cimport memcpy, memset

from persistence.rdb.core_types cimport CoreType
from protocol.native_knobs cimport Knob, exceeds, knob
from shards.execution.undo.elements cimport UndoHooks
from shards.execution.undo.records cimport UndoRecord, add_record, record_data
from shards.keyspace.entry cimport (
    Entry, entry_blob, entry_bytes, entry_encoding, entry_expire_ms, entry_has_pointer,
    entry_integer, entry_is_compressed, entry_lru, entry_pointer, entry_set_lru, entry_set_pointer,
    entry_type, entry_value, entry_value_length,
)
from shards.keyspace.field_index cimport reindex_fields
from shards.keyspace.handover cimport FLAG_OFFERED, FLAG_TAKEN
from shards.keyspace.store cimport (
    FORM_PLAIN, FORM_TEXT, FREE_LATER_BYTES, FREE_LATER_EFFORT, LISTEN_BEFORE, Database, Key, Store,
    store_find, store_pool, store_restore_compressed, store_set_blob, store_set_expire,
    store_set_integer, store_set_string, store_set_value,
)
from shards.lane.effects cimport EffectsState
from shards.memory.allocation cimport pool_alloc, pool_charge, pool_discharge, pool_free
from shards.memory.blob cimport (
    Blob, blob_footprint, blob_is_private, blob_references, blob_release, blob_retain,
)
from shards.types.datatype cimport DataType
from shards.types.edits cimport EDIT_RANKS, EDIT_REMOVE, EDIT_RENAME, Edit
from shards.types.idtree cimport Id, IdEntry, idtree_find, idtree_insert, idtree_remove
from shards.types.kinds cimport (
    ENCODING_BLOB, ENCODING_EMBSTR, ENCODING_INT, EntryEncoding, TypeHooks,
)
from shards.types.registry cimport data_types

# Records may always take this much, however small the value.
cdef Knob RECORDS_BYTES_FREE = knob("undo-record-bytes", 8 << 10, lowest=0)

cdef const DataType *TYPES = data_types()


cdef inline Id address_id(const void *value) noexcept nogil:
    return Id(<uint64_t><size_t>value, 0)


cdef inline Saved *find_tracked(SavedValues *values, const void *value) noexcept nogil:
    if values.tracked.count == 0:
        return NULL
    cdef IdEntry *found = idtree_find(&values.tracked, address_id(value))
    return <Saved *>found.value if found != NULL else NULL


cdef void untrack(SavedValues *values, Saved *saved) noexcept nogil:
    saved.tracked = False
    idtree_remove(
        &values.store.kept, &values.tracked, address_id(entry_pointer(saved.entry)), NULL)
    if entry_blob(saved.entry) != NULL:
        entry_blob(saved.entry).observers -= 1


cdef uint64_t footprint(const Store *store, const Entry *entry) noexcept nogil:
    if entry_blob(entry) != NULL:
        return blob_footprint(entry_blob(entry))
    return store.types[<int>entry_type(entry)].footprint(
        entry_encoding(entry), entry_pointer(entry))


cdef void own_value(Store *store, Saved *saved) noexcept nogil:
    saved.charged = footprint(store, saved.entry)
    pool_charge(&store.kept, saved.charged)


cdef void own_copy(Store *store, Saved *saved) noexcept nogil:
    cdef Entry *entry = saved.entry
    if entry_blob(entry) != NULL:
        own_value(store, saved)
        return
    entry_set_pointer(entry, entry_encoding(entry), store.types[<int>entry_type(entry)].copy(
        &store.kept, entry_encoding(entry), entry_pointer(entry)))
    saved.charged = footprint(store, entry)


cdef inline const UndoHooks *undo_hooks(const Entry *entry) noexcept nogil:
    """NULL for a module type, whose records are bytes that only its `revert` understands."""
    cdef const CoreType *core = <const CoreType *>TYPES[<int>entry_type(entry)].core
    return <const UndoHooks *>core.undo if core != NULL else NULL


cdef inline bint announces_edits(const Entry *entry) noexcept nogil:
    cdef const DataType *hooks = &TYPES[<int>entry_type(entry)]
    if hooks.is_compact != NULL and hooks.is_compact(entry_encoding(entry), entry_pointer(entry)):
        return False
    return hooks.core != NULL or hooks.revert != NULL


# Saving

cdef Saved *save_entry(SavedValues *values, const Entry *entry) noexcept nogil:
    cdef Store *store = values.store
    cdef const UndoHooks *undo = undo_hooks(entry)
    cdef size_t header = undo.header_bytes if undo != NULL else 0
    cdef bint takes = entry.key_flags & FLAG_OFFERED and not entry_has_pointer(entry)
    cdef Saved *saved = <Saved *>pool_alloc(
        &store.kept, sizeof(Saved) + header + (0 if takes else entry_bytes(entry)))
    cdef Blob *blob = entry_blob(entry)
    memset(saved, 0, sizeof(Saved))
    saved.records.pool = &store.kept
    if takes:
        saved.entry = <Entry *>entry
        saved.entry.key_flags |= FLAG_TAKEN
        return saved
    saved.entry = <Entry *>(<char *>(saved + 1) + header)
    memcpy(saved.entry, entry, entry_bytes(entry))
    if not entry_has_pointer(entry):
        return saved
    memcpy(saved + 1, entry_pointer(entry), header)
    if blob != NULL:
        # A shared blob could be modified through another key, which is not locked.
        saved.tracked = blob_is_private(blob)
        blob_retain(blob)
        blob.observers += saved.tracked
    else:
        saved.tracked = announces_edits(entry)
    if saved.tracked:
        idtree_insert(&store.kept, &values.tracked, address_id(entry_pointer(entry)), saved)
    else:
        own_copy(store, saved)
    return saved


cdef void save_edit(SavedValues *values, const Edit *edit) noexcept nogil:
    cdef Saved *saved = find_tracked(values, edit.structure)
    cdef const uint8_t *own_slots
    cdef uint64_t cost
    if saved == NULL:
        return
    if edit.kind == EDIT_RENAME:
        own_slots = (<EffectsState *>values.store.hooks.effects).own_slots
        if own_slots != NULL and not own_slots[edit.first]:
            save_copy(values, edit.structure)
        return
    cost = saved.records.cost
    if edit.kind == EDIT_RANKS or edit.kind == EDIT_REMOVE:
        cost += edit.count * sizeof(UndoRecord)
    if exceeds(cost, RECORDS_BYTES_FREE) and cost > footprint(values.store, saved.entry):
        save_copy(values, edit.structure)
    elif undo_hooks(saved.entry) != NULL:
        undo_hooks(saved.entry).record(&saved.records, edit)
    else:
        add_record(&saved.records, edit.kind, True, NULL, 0, edit.subject, edit.count)


cdef void save_copy(SavedValues *values, const void *value) noexcept nogil:
    cdef Saved *saved = find_tracked(values, value)
    if saved != NULL:
        untrack(values, saved)
        own_copy(values.store, saved)


cdef bint save_dropped(SavedValues *values, const void *value) noexcept nogil:
    cdef Saved *saved = find_tracked(values, value)
    if saved == NULL:
        return False
    untrack(values, saved)
    own_value(values.store, saved)
    return True


# Rollback

cdef bint is_in_place(const Saved *saved, const Entry *entry) noexcept nogil:
    return (saved.tracked and entry != NULL and entry_has_pointer(entry)
            and entry_pointer(entry) == entry_pointer(saved.entry))


cdef void reinsert(Store *store, const Key *key, const Saved *saved) noexcept:
    """Create the key, handing it the saved value."""
    cdef Entry *entry = saved.entry
    cdef EntryEncoding encoding = entry_encoding(entry)
    cdef int64_t expire_ms = entry_expire_ms(entry), number = 0
    pool_discharge(&store.kept, saved.charged)
    if entry_blob(entry) != NULL:
        store_set_blob(store, key, entry_blob(entry), expire_ms)
    elif entry_has_pointer(entry):
        pool_charge(store_pool(store, key.database), saved.charged)
        store_set_value(store, key, entry_type(entry), encoding, entry_pointer(entry), expire_ms)
    elif encoding == ENCODING_INT:
        entry_integer(entry, &number)
        store_set_integer(store, key, number, expire_ms)
    elif entry_is_compressed(entry):
        store_restore_compressed(store, key, entry)
    else:
        store_set_string(store, key, entry_value(entry), entry_value_length(entry), expire_ms,
                         FORM_TEXT if encoding == ENCODING_EMBSTR else FORM_PLAIN)


cdef void restore_saved(SavedValues *values, const Key *key, Saved *saved) noexcept:
    cdef Store *store = values.store
    cdef Blob *blob = entry_blob(saved.entry)
    cdef const UndoRecord *record = saved.records.newest
    cdef const UndoHooks *undo = undo_hooks(saved.entry)
    cdef bint tracked = saved.tracked
    cdef Entry *entry
    if tracked:
        untrack(values, saved)
    if tracked and store_find(store, key) != NULL:
        store_set_expire(store, key, entry_expire_ms(saved.entry))
        if blob != NULL:
            blob_release(blob)
    elif not tracked or blob != NULL:
        reinsert(store, key, saved)
    else:
        # The key was under a shared lock (SORT opens its source), and another reader expired it.
        free_saved(store, saved)
        return
    while record != NULL:
        entry = store_find(store, key)
        if undo != NULL:
            undo.revert(store, key, entry, record)
        else:
            TYPES[<int>entry_type(entry)].revert(
                store_pool(store, key.database), entry_pointer(entry), record_data(record),
                record.data_length)
        record = record.older
    entry = store_find(store, key)
    if undo != NULL and undo.header_bytes:
        undo.restore_header(entry_pointer(entry), saved + 1)
    cdef Database *database = store.databases[key.database]
    reindex_fields(&database.pool, &store.zset_rules, &database.field_index, entry)
    entry_set_lru(entry, entry_lru(saved.entry))
    free_saved(store, saved)


# Commit

cdef void release_blob(Store *store, Blob *blob) noexcept nogil:
    if (store.listening & LISTEN_BEFORE and blob.observers
            and blob_references(blob) - blob.observers == 1):
        store.hooks.keep_value(store.hooks.effects, NULL, ENCODING_BLOB, blob)
    if (store.hooks.free_blob != NULL and blob.length > FREE_LATER_BYTES
            and blob_references(blob) == 1):
        store.hooks.free_blob(store.hooks.reaper, blob)
    else:
        blob_release(blob)


cdef void release_collection(Store *store, const Saved *saved) noexcept nogil:
    """Offer it to a snapshot that may still be reading it; otherwise free it."""
    cdef const TypeHooks *hooks = &store.types[<int>entry_type(saved.entry)]
    cdef EntryEncoding encoding = entry_encoding(saved.entry)
    cdef void *value = entry_pointer(saved.entry)
    if store.listening & LISTEN_BEFORE and store.hooks.keep_value(
            store.hooks.effects, hooks, encoding, value):
        pool_discharge(&store.kept, saved.charged)
    elif store.hooks.free_value != NULL and hooks.effort(encoding, value) > FREE_LATER_EFFORT:
        pool_discharge(&store.kept, saved.charged)
        store.hooks.free_value(store.hooks.reaper, hooks, encoding, value)
    else:
        hooks.free(&store.kept, encoding, value)


cdef void discard_saved(SavedValues *values, Saved *saved) noexcept nogil:
    cdef Store *store = values.store
    cdef bint tracked = saved.tracked
    if tracked:
        untrack(values, saved)
    if entry_blob(saved.entry) != NULL:
        pool_discharge(&store.kept, saved.charged)
        release_blob(store, entry_blob(saved.entry))
    elif entry_has_pointer(saved.entry) and not tracked:
        release_collection(store, saved)
    free_saved(store, saved)


cdef void free_saved(Store *store, Saved *saved) noexcept nogil:
    cdef UndoRecord *record
    while saved.records.newest != NULL:
        record = saved.records.newest
        saved.records.newest = record.older
        pool_free(&store.kept, record)
    if saved.entry.key_flags & FLAG_TAKEN:
        pool_free(&store.kept, saved.entry)
    pool_free(&store.kept, saved)
