"""Makes a key's LRU clock the time of its last change, for the `lrm` eviction policies.

Opening a key for writing does not count, since the command may still leave it as it is.
"""

cimport cython
from libc.stdint cimport int64_t

from shards.keyspace.entry cimport Entry
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport LISTEN_CHANGED, Key, Store, store_find, store_set_usage
from shards.lane.effects cimport Consumer, effects_attach, effects_detach
from shards.lane.events cimport (
    EVENT_EVICTED, EVENT_EXPIRED, EVENT_KEY_MISS, EVENT_NEW, EVENT_OVERWRITTEN, EVENT_RESTORE,
    EVENT_TYPE_CHANGED, Event,
)


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    # A restored key brings its own idle time. The other events are no changes of a stored key.
    if event in (EVENT_RESTORE, EVENT_EXPIRED, EVENT_EVICTED, EVENT_NEW, EVENT_KEY_MISS,
                 EVENT_OVERWRITTEN, EVENT_TYPE_CHANGED):
        return
    cdef Entry *entry = store_find(store, key)
    if entry != NULL:
        store_set_usage(store, entry, 0, -1)


@cython.final
@cython.no_gc_clear
cdef class ModificationClock:
    cdef Keyspace keyspace
    cdef Consumer consumer

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.consumer.wants = LISTEN_CHANGED
        self.consumer.changed = on_changed

    def __dealloc__(self):
        if self.keyspace.store.lrm and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)

    def enable(self, bint is_on):
        """Turn it on or off. O(1)"""
        cdef Store *store = self.keyspace.store
        if is_on and not store.lrm:
            effects_attach(store, &self.consumer)
        elif store.lrm and not is_on:
            effects_detach(store, &self.consumer)
        store.lrm = is_on
