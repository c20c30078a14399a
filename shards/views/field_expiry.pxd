"""Deleting expired hash fields: lazily when a command opens the hash, and actively from cron.

Each deletion is logged as HDEL and announced as `hexpired`. One step deletes a bounded number of
fields; shards/types/hash hides the rest. Nothing expires while a log is replayed.

These functions take an entry that `has_due_fields`, and return it, or NULL if the key is gone.
"""

from protocol.native cimport unlikely
from shards.keyspace.entry cimport Entry
from shards.keyspace.field_index cimport entry_field_deadline
from shards.keyspace.store cimport Key, Store


cdef inline bint has_due_fields(const Store *store, const Entry *entry) noexcept nogil:
    return entry != NULL and unlikely(0 < entry_field_deadline(entry) < store.now_ms) and (
        not store.replaying)


# Deletes nothing on a replica, during a pause, or while other readers may share the key.
cdef Entry *expire_for_read(Store *store, const Key *key, Entry *entry) noexcept
cdef Entry *expire_for_write(Store *store, const Key *key, Entry *entry) noexcept
# If due fields remain, a writer calls this for each field that it names. Otherwise a replay of its
# command would find a value that the command itself did not see.
cdef Entry *expire_named(Store *store, const Key *key, Entry *entry, const char *field,
                         size_t n) noexcept
