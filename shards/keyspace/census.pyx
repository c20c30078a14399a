"""See census.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t

from actors.ipc.live_counts cimport DATABASES_MAX, DatabaseCounts
from actors.ipc.page cimport atomic_store
from shards.keyspace.store cimport Database, Store
from shards.types.scoretree cimport Zset, zset_count


cdef inline void update(int64_t *word, int64_t value) noexcept:
    if word[0] != value:        # a needless store would cost each reader a cache miss
        atomic_store(word, value)


@cython.final
cdef class Census:
    def __cinit__(self, Keyspace keyspace not None, LiveCounts counts not None, int shard):
        self.keyspace = keyspace
        self.counts = counts
        self.row = counts.row(shard)

    cpdef void publish(self) noexcept:
        cdef const Store *store = self.keyspace.store
        cdef const Database *database
        cdef DatabaseCounts *counts
        cdef uint32_t number
        cdef int64_t used = 0
        update(&self.row.changes, store.changes)
        if store.database_count > DATABASES_MAX:
            return
        for number in range(store.database_count):
            database, counts = store.databases[store.physical[number]], &self.row.databases[number]
            if database != NULL and database.size:
                update(&counts.keys, database.size)
                update(&counts.expiring, database.expiring_size)
                update(&counts.average_ttl_ms, <int64_t>database.average_ttl_ms)
                update(&counts.field_ttl_hashes,
                       zset_count(<Zset *>database.field_index) if database.field_index else 0)
                used = number + 1
            elif number < self.row.used:
                update(&counts.keys, 0)
                update(&counts.expiring, 0)
                update(&counts.field_ttl_hashes, 0)
        update(&self.row.used, used)

    cpdef void before_reply(self) noexcept:
        self.publish()
        atomic_store(&self.row.replies, self.row.replies + 1)
