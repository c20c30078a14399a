"""See expiring_bytes.pxd."""

from protocol.slots cimport SLOTS
from shards.keyspace.fenwick cimport fenwick_next
from shards.keyspace.store cimport Database, store_entry_footprint
from shards.keyspace.table cimport table_scan


cdef void walk_expiring(ExpiringBytes *walk, Store *store, uint64_t total, int64_t keys) noexcept:
    cdef Database *database
    cdef uint32_t slot
    cdef size_t i
    if not walk.is_walking:
        walk.is_walking, walk.total = True, total
        walk.database = walk.slot = walk.cursor = walk.found = walk.found_keys = 0
    while walk.database < store.database_count:
        database = store.databases[walk.database]
        slot = SLOTS
        if database != NULL and database.expiring_size and walk.slot < SLOTS:
            slot = fenwick_next(database.expiring_tree, walk.slot)
        if slot != walk.slot:
            walk.slot, walk.cursor = slot, 0
        if slot == SLOTS:
            walk.database += 1
            walk.slot = 0
            continue
        if keys <= 0:
            return
        store.scratch.count = 0
        walk.cursor = table_scan(&store.rules, database.expiring[slot], walk.cursor, &store.scratch)
        for i in range(store.scratch.count):
            walk.found += store_entry_footprint(store, store.scratch.entries[i])
        walk.found_keys += store.scratch.count
        keys -= <int64_t>store.scratch.count
        walk.slot += walk.cursor == 0
    walk.is_walking, walk.keys = False, walk.found_keys
    walk.expiring, walk.lasting = walk.found, walk.total - min(walk.found, walk.total)


cdef uint64_t expiring_bytes(const ExpiringBytes *walk, const Store *store,
                             uint64_t total) noexcept:
    cdef uint64_t keys = 0, most = min(max(walk.expiring, total - min(walk.lasting, total)), total)
    cdef const Database *database
    for database in store.databases[:store.database_count]:
        if database != NULL:
            keys += database.expiring_size
    if walk.keys == 0:
        return most if keys else 0
    return <uint64_t>min(<double>walk.expiring * keys / walk.keys, <double>most)
