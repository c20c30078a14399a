"""A database's index of hashes with field TTLs: key names, ordered by when to visit them next.

That is the earliest deadline in the hash, unless active expiry has postponed the visit. The store
maintains the index when keys come and go. Whoever changes a hash in place calls `reindex_fields`.
"""

from libc.stdint cimport int64_t, uint64_t

from protocol.native cimport unlikely
from shards.keyspace.entry cimport (
    TYPE_HASH, Entry, entry_encoding, entry_key, entry_pointer, entry_type,
)
from shards.keyspace.store cimport Database, Store
from shards.types.field_ttls cimport earliest_deadline, has_ttl_storage, tree_set_deadline
from shards.types.scoretree cimport Zset, zset_count, zset_free, zset_new


cdef inline Zset **field_index(const Database *database) noexcept nogil:
    """Where the index is kept; it is NULL while no hash has a field TTL."""
    return <Zset **>(database + 1)


cdef inline bint may_have_field_ttls(const Entry *entry) noexcept nogil:
    return entry_type(entry) == TYPE_HASH and has_ttl_storage(
        entry_encoding(entry), entry_pointer(entry))


cdef inline int64_t entry_field_deadline(const Entry *entry) noexcept nogil:
    """The earliest deadline of an entry of any type, or 0."""
    if unlikely(may_have_field_ttls(entry)):
        return earliest_deadline(entry_encoding(entry), entry_pointer(entry))
    return 0


cdef inline void schedule_visit(Store *store, Database *database, const Entry *entry,
                                int64_t time_ms) noexcept nogil:
    """O(log n). A time of 0 removes the key from the index."""
    cdef Zset **index = field_index(database)
    cdef size_t n = 0
    cdef const char *name = entry_key(entry, &n)
    if index[0] == NULL:
        if time_ms == 0:
            return
        index[0] = zset_new(&database.pool, &store.zset_rules)
    tree_set_deadline(&database.pool, index[0], name, n, time_ms)
    if zset_count(index[0]) == 0:
        free_field_index(database)


cdef inline void reindex_fields(Store *store, Database *database,
                                const Entry *entry) noexcept nogil:
    if unlikely(may_have_field_ttls(entry)):
        schedule_visit(store, database, entry, entry_field_deadline(entry))


cdef inline void unindex_fields(Store *store, Database *database,
                                const Entry *entry) noexcept nogil:
    if unlikely(field_index(database)[0] != NULL) and may_have_field_ttls(entry):
        schedule_visit(store, database, entry, 0)


cdef inline void free_field_index(Database *database) noexcept nogil:
    if field_index(database)[0] != NULL:
        zset_free(&database.pool, field_index(database)[0])
        field_index(database)[0] = NULL


cdef inline uint64_t indexed_hashes(const Database *database) noexcept nogil:
    if database == NULL or field_index(database)[0] == NULL:
        return 0
    return zset_count(field_index(database)[0])
