"""See census.pxd."""

from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memcmp

from actors.ipc.live_counts cimport DATABASES_MAX, DatabaseCounts, counts_fence
from actors.ipc.page cimport atomic_store
from shards.keyspace.store cimport Database, Store
from shards.types.scoretree cimport Zset, zset_count


cdef inline void update(int64_t *word, int64_t value) noexcept:
    if word[0] != value:        # a needless store would cost each reader a cache miss
        atomic_store(word, value)


cdef DatabaseCounts count_database(const Store *store, uint32_t number) noexcept:
    cdef const Database *database = store.databases[store.physical[number]]
    if database == NULL or database.size == 0:
        return DatabaseCounts(0, 0, 0, 0)
    return DatabaseCounts(
        database.size, database.expiring_size, <int64_t>database.average_ttl_ms,
        zset_count(<Zset *>database.field_index) if database.field_index else 0)


cdef class Census:
    def __init__(self, Keyspace keyspace not None, LiveCounts counts not None, int shard):
        self.keyspace = keyspace
        self.counts = counts
        self.row = counts.row(shard)

    cpdef void publish(self) noexcept:
        cdef const Store *store = self.keyspace.store
        cdef Row *row = self.row
        cdef DatabaseCounts counts
        cdef uint32_t number
        cdef int64_t used = 0
        update(&row.changes, store.changes)
        if store.database_count > DATABASES_MAX:
            return
        for number in range(store.database_count):
            if number >= row.used and store.databases[store.physical[number]] == NULL:
                continue
            counts = count_database(store, number)
            if counts.keys:
                used = number + 1
            if memcmp(&counts, &row.databases[number], sizeof(counts)):
                atomic_store(&row.version, row.version | 1)
                counts_fence()
                row.databases[number] = counts
        if row.version % 2:
            atomic_store(&row.used, used)
            counts_fence()
            atomic_store(&row.version, row.version + 1)

    cpdef void before_reply(self) noexcept:
        self.publish()
        atomic_store(&self.row.replies, self.row.replies + 1)
