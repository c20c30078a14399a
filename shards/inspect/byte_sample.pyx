"""Draws keys in proportion to their size, so that a few large ones cannot hide among many small."""

cimport cython
from libc.stdint cimport uint32_t, uint64_t

from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport Entry, entry_key
from shards.keyspace.fenwick cimport fenwick_next
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Store, store_entry_footprint
from shards.keyspace.table cimport table_scan

cdef enum:
    KEYS_PER_STEP = 256
    KEY_BYTES_MAX = 256         # longer names are truncated


@cython.final
cdef class ByteSample:
    """Walks all keys, and takes the one at every `stride` bytes. The keys may change meanwhile."""

    cdef Keyspace keyspace
    cdef uint64_t stride, until_next, cursor
    cdef uint32_t database, slot
    cdef readonly list found    # (name, the bytes that it stands for)

    def __cinit__(self, Keyspace keyspace not None, uint32_t count):
        self.keyspace, self.found = keyspace, []
        self.stride = keyspace.store.used_memory // max(count, <uint32_t>1) + 1
        self.until_next = self.stride // 2

    def step(self) -> bool:
        """Visit a few keys. Return False once all have been visited."""
        cdef Store *store = self.keyspace.store
        cdef Database *database
        cdef uint32_t slot, visited = 0
        cdef size_t i
        while self.database < store.database_count and visited < <uint32_t>KEYS_PER_STEP:
            database, slot = store.databases[self.database], SLOTS
            if database != NULL and database.size and self.slot < SLOTS:
                slot = fenwick_next(database.keys_tree, self.slot)
            if slot != self.slot:
                self.slot, self.cursor = slot, 0
            if slot == SLOTS:
                self.database += 1
                self.slot = 0
                continue
            store.scratch.count = 0
            self.cursor = table_scan(&store.rules, database.keys[slot], self.cursor, &store.scratch)
            for i in range(store.scratch.count):
                self._visit(store.scratch.entries[i])
            visited += 1 + <uint32_t>store.scratch.count
            self.slot += self.cursor == 0
        return self.database < store.database_count

    cdef int _visit(self, const Entry *entry) except -1:
        cdef uint64_t size = store_entry_footprint(self.keyspace.store, entry), strides
        cdef size_t length
        if size <= self.until_next:
            self.until_next -= size
            return 0
        strides = (size - self.until_next - 1) // self.stride + 1
        self.until_next += strides * self.stride - size
        cdef const char *name = entry_key(entry, &length)
        self.found.append((name[:min(length, <size_t>KEY_BYTES_MAX)], strides * self.stride))
        return 0
