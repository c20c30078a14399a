"""Moving a Hash out of a key's entry, and back in after a change."""

from shards.keyspace.entry cimport Entry, entry_encoding, entry_pointer, entry_set_pointer
from shards.keyspace.field_index cimport reindex_fields
from shards.keyspace.store cimport Database, Key, Store, store_pool
from shards.types.hash cimport Hash


cdef inline void hash_load(Store *store, const Key *key, const Entry *entry,
                           Hash *hash) noexcept nogil:
    """The hash of an entry; or of none (NULL), to be made by hash_make."""
    hash.pool = store_pool(store, key.database)
    hash.limits = &store.limits
    hash.rules = &store.dict_rules
    hash.deadline_rules = &store.zset_rules
    hash.now_ms = 0 if store.replaying else store.now_ms
    if entry != NULL:
        hash.encoding = entry_encoding(entry)
        hash.value = entry_pointer(entry)


cdef inline void hash_store(Store *store, const Key *key, Entry *entry,
                            const Hash *hash) noexcept nogil:
    """Put a hash that was changed back into its entry."""
    entry_set_pointer(entry, hash.encoding, hash.value)
    cdef Database *database = store.databases[key.database]
    reindex_fields(&database.pool, &store.zset_rules, &database.field_index, entry)
