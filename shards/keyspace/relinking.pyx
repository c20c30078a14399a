"""Moves entries to the tables of their new slots after the key groups have changed.

Entries keep their addresses and values, so nothing is announced or logged. The walk is SCAN's: it
finds every entry that was there when it began, and newer ones are created in their new slots.
"""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.native cimport CLOCK_MONOTONIC, clock_ns, prefetch
from protocol.regrouping cimport may_have_moved
from protocol.slots cimport SLOTS, key_slot
from shards.keyspace.entry cimport FLAG_EXPIRES, Entry, entry_key
from shards.keyspace.fenwick cimport fenwick_add, fenwick_next
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Store, store_hash
from shards.keyspace.table cimport (
    EntryList, Table, bucket_of, table_find_bits, table_insert, table_remove, table_scan,
)

cdef enum:
    GROUP_KEYS = 64             # prefetched together; the clock is read after each group


cdef inline void relink(Store *store, Database *database, Table **tables, uint32_t *tree,
                        Entry *entry, uint64_t hash, uint32_t source,
                        uint32_t target) noexcept nogil:
    table_remove(&database.pool, &store.rules, &tables[source],
                 table_find_bits(tables[source], hash, bucket_of(entry, hash)))
    table_insert(&database.pool, &store.rules, &tables[target], entry, hash)
    fenwick_add(tree, source, -1)
    fenwick_add(tree, target, 1)


@cython.final
cdef class Relinker:
    """One walk over a keyspace that has no hidden slots."""

    cdef Keyspace keyspace
    cdef uint32_t database      # physical, which SWAPDB leaves alone
    cdef uint32_t slot
    cdef uint64_t home
    cdef readonly uint64_t moved

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace

    @property
    def is_blocked(self):
        """Whether `step` would do nothing. O(1)"""
        return self.keyspace.store.hooks.node_hook != NULL

    def step(self, int64_t budget_us) -> bool:
        """Relink for about this long, and at least one group of keys. True: all are done.

        It does nothing during a snapshot, which tracks its progress by slot, or while an undo log
        may bring back a flushed database.
        """
        cdef Store *store = self.keyspace.store
        cdef int64_t deadline = clock_ns(CLOCK_MONOTONIC) + budget_us * 1000
        cdef Database *database
        if self.is_blocked:
            return False
        while self.database < store.database_count:
            database = store.databases[self.database]
            if database != NULL and self.slot < SLOTS and (
                    self.home == 0 or database.keys[self.slot] == NULL):
                self.slot, self.home = fenwick_next(database.keys_tree, self.slot), 0
            if database == NULL or self.slot == SLOTS:
                self.database += 1
                self.slot = self.home = 0
                continue
            self._relink_group(store, database)
            if self.home == 0:
                self.slot += 1
            if clock_ns(CLOCK_MONOTONIC) >= deadline:
                return False
        return True

    cdef void _relink_group(self, Store *store, Database *database) noexcept:
        cdef EntryList *found = &store.scratch
        cdef Entry *entry
        cdef const char *key
        cdef size_t n = 0
        cdef uint64_t hash
        cdef uint32_t target
        found.count = 0
        while True:
            self.home = table_scan(&store.rules, database.keys[self.slot], self.home, found)
            if self.home == 0 or found.count >= GROUP_KEYS:
                break
        for entry in found.entries[:found.count]:
            prefetch(entry)
        for entry in found.entries[:found.count]:
            key = entry_key(entry, &n)
            target = key_slot(key, n) if may_have_moved(key, n) else self.slot
            if target == self.slot:
                continue
            hash = store_hash(store, key, n)
            relink(store, database, database.keys, database.keys_tree, entry, hash, self.slot,
                   target)
            if entry.key_flags & FLAG_EXPIRES:
                relink(store, database, database.expiring, database.expiring_tree, entry, hash,
                       self.slot, target)
            self.moved += 1
