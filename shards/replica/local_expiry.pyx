"""Expires the keys and hash fields that a writable replica's own clients gave a TTL.

The primary never will. A key is left to the primary once that changes when it is next due.
"""

from collections import OrderedDict

cimport cython
from libc.stdint cimport int64_t, uint32_t

from shards.keyspace.entry cimport EXPIRE_NONE, Entry, entry_expire_ms
from shards.keyspace.field_index cimport entry_field_deadline
from shards.keyspace.hidden cimport is_hidden
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    LISTEN_CHANGED, Key, Store, store_delete, store_find, store_is_expired,
)
from shards.lane.effects cimport Consumer, effects_attach, effects_detach, logical_database
from shards.lane.events cimport Event
from shards.views.field_expiry cimport expire_for_write, has_due_fields

cdef enum:
    SAMPLE_KEYS = 100           # a step ends after so many that are still alive
    STEP_KEYS_MAX = 5000


cdef tuple times_of(const Entry *entry):
    return entry_expire_ms(entry), entry_field_deadline(entry)


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef Entry *entry = NULL if store.replaying else store_find(store, key)
    if entry == NULL or store_is_expired(store, entry):
        return
    if entry_expire_ms(entry) == EXPIRE_NONE and entry_field_deadline(entry) == 0:
        return
    with gil:
        (<LocalExpiry>owner).keys[key.database, key.data[:key.length]] = times_of(entry)


@cython.final
@cython.no_gc_clear
cdef class LocalExpiry:
    cdef Keyspace keyspace
    cdef Consumer consumer
    cdef bint attached
    cdef object keys            # (physical database, key) -> `times_of` it after the local write

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.keys = OrderedDict()
        self.consumer.owner = <void *>self
        self.consumer.wants = LISTEN_CHANGED
        self.consumer.changed = on_changed

    def __dealloc__(self):
        if self.attached and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)

    def __len__(self):
        return len(self.keys)

    def track(self, bint on):
        """Start or stop tracking local writes. Keys that are tracked already stay so."""
        if on and not self.attached:
            effects_attach(self.keyspace.store, &self.consumer)
        elif self.attached and not on:
            effects_detach(self.keyspace.store, &self.consumer)
        self.attached = on

    def clear(self):
        self.keys.clear()

    def names(self):
        """The tracked keys, with their physical databases. O(keys)"""
        return list(self.keys)

    def times(self, int database, bytes key not None):
        """What another shard needs to `adopt` a key; None if it is not tracked."""
        return self.keys.get((self.keyspace.number(database), key))

    def adopt(self, int database, bytes key not None, tuple times not None):
        """Track a key that has come from another shard."""
        self.keys[self.keyspace.number(database), key] = times

    def logical(self, uint32_t physical):
        return logical_database(self.keyspace.store, physical)

    def step(self):
        """Check the next few keys in turn."""
        cdef Store *store = self.keyspace.store
        cdef Entry *entry
        cdef Key key
        cdef int alive = 0
        for _ in range(min(len(self.keys), STEP_KEYS_MAX)):
            (database, name), times = self.keys.popitem(last=False)
            key = self.keyspace.key(name, logical_database(store, database))
            entry = store_find(store, &key)
            if entry == NULL or times_of(entry) != times:
                continue
            if not (is_hidden(store.databases[key.database].keys_tree, key.slot)
                    or store.locked != NULL and store.locked(store.locks, key.hash, key.slot)):
                if store_is_expired(store, entry):
                    store_delete(store, &key)
                    continue
                if has_due_fields(store, entry):
                    entry = expire_for_write(store, &key, entry)
                    if entry == NULL or times_of(entry) == (EXPIRE_NONE, 0):
                        continue
            self.keys[database, name] = times_of(entry)
            alive += 1
            if alive == SAMPLE_KEYS:
                break
