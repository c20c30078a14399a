"""A second set of databases, which a full sync fills while the first may still serve reads."""

cimport cython
from libc.stdint cimport uint16_t, uint32_t
from libc.stdlib cimport calloc, free

from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Store, store_attach_database, store_detach_database


@cython.final
@cython.no_gc_clear
cdef class Staging:
    """Inside `with staging:` the keyspace shows the staged databases, and has no side effects.

    They count as used memory. No snapshot may start before `commit` or `discard`, since the staged
    keys would be left with an outdated snapshot epoch.
    """

    cdef Keyspace keyspace
    cdef Database **databases
    cdef uint16_t *physical
    cdef uint32_t listening

    def __cinit__(self, Keyspace keyspace not None):
        cdef uint32_t i, count = keyspace.store.database_count
        self.keyspace = keyspace
        self.databases = <Database **>calloc(count, sizeof(Database *))
        self.physical = <uint16_t *>calloc(count, sizeof(uint16_t))
        if self.databases == NULL or self.physical == NULL:
            raise MemoryError
        for i in range(count):
            self.physical[i] = <uint16_t>i

    def __dealloc__(self):
        free(self.databases)
        free(self.physical)

    def __enter__(self):
        self._exchange()

    def __exit__(self, *exception):
        self._exchange()

    cdef void _exchange(self) noexcept:
        cdef Store *store = self.keyspace.store
        store.databases, self.databases = self.databases, store.databases
        store.physical, self.physical = self.physical, store.physical
        store.listening, self.listening = self.listening, store.listening

    def commit(self):
        """Put the staged databases in place of the current ones, which must be empty."""
        cdef Store *store = self.keyspace.store
        cdef Database *database
        cdef uint32_t i
        for i in range(store.database_count):
            self._exchange()
            database = store_detach_database(store, i)
            self._exchange()
            if database != NULL:
                store_attach_database(store, store.physical[i], database)
                if store.listening:     # WATCH must also notice the keys that are new
                    store.hooks.emptied(store.hooks.effects, store, store.physical[i])

    def discard(self):
        """Free the staged databases in the background."""
        cdef Store *store = self.keyspace.store
        cdef bint keeps_indexes = store.keeps_indexes
        store.keeps_indexes = False
        with self:
            for database in range(store.database_count):
                self.keyspace.flush(database, True)
        store.keeps_indexes = keeps_indexes
