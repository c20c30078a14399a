"""A database's index of hashes with field TTLs: key names, ordered by when to visit them next.

That is the earliest deadline in the hash, unless active expiry has postponed the visit. The store
maintains the index when keys come and go. Whoever changes a hash in place calls `reindex_fields`.

`index` points at the database's Zset, which is NULL while no hash has a field TTL. `pool` is the
database's, and `rules` are those of sorted sets.
"""

from libc.stdint cimport int64_t

from protocol.native cimport unlikely
from shards.keyspace.entry cimport (
    TYPE_HASH, Entry, entry_encoding, entry_key, entry_pointer, entry_type,
)
from shards.memory.allocation cimport Pool
from shards.types.dict cimport DictRules
from shards.types.field_ttls cimport earliest_deadline, has_ttl_storage, tree_set_deadline
from shards.types.scoretree cimport Zset, zset_count, zset_free, zset_new


cdef inline bint may_have_field_ttls(const Entry *entry) noexcept nogil:
    return entry_type(entry) == TYPE_HASH and has_ttl_storage(
        entry_encoding(entry), entry_pointer(entry))


cdef inline int64_t entry_field_deadline(const Entry *entry) noexcept nogil:
    """The earliest deadline of an entry of any type, or 0."""
    if unlikely(may_have_field_ttls(entry)):
        return earliest_deadline(entry_encoding(entry), entry_pointer(entry))
    return 0


cdef inline void schedule_visit(Pool *pool, void **index, const Entry *entry,
                                int64_t time_ms) noexcept nogil:
    """O(log n). The index must exist. A time of 0 removes the key from it."""
    cdef size_t n = 0
    cdef const char *name = entry_key(entry, &n)
    tree_set_deadline(pool, <Zset *>index[0], name, n, time_ms)
    if zset_count(<Zset *>index[0]) == 0:
        free_field_index(pool, index)


cdef inline void reindex_fields(Pool *pool, const DictRules *rules, void **index,
                                const Entry *entry) noexcept nogil:
    if unlikely(may_have_field_ttls(entry)):
        if index[0] == NULL and entry_field_deadline(entry):
            index[0] = zset_new(pool, rules)
        if index[0] != NULL:
            schedule_visit(pool, index, entry, entry_field_deadline(entry))


cdef inline void unindex_fields(Pool *pool, void **index, const Entry *entry) noexcept nogil:
    if unlikely(index[0] != NULL) and may_have_field_ttls(entry):
        schedule_visit(pool, index, entry, 0)


cdef inline void free_field_index(Pool *pool, void **index) noexcept nogil:
    if index[0] != NULL:
        zset_free(pool, <Zset *>index[0])
        index[0] = NULL
