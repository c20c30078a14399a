"""Keys that change while their slots leave; see leaving.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t
from libc.string cimport memset

from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport Entry
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport LISTEN_BEFORE, Key, Store
from shards.lane.effects cimport Consumer, effects_attach, effects_detach, logical_database


cdef void on_before_change(void *owner, Store *store, const Key *key, Entry *entry) noexcept nogil:
    if (<Hook *>owner).slots[key.slot]:
        note((<Hook *>owner).changes, store, key)


cdef void note(void *changes, Store *store, const Key *key) noexcept with gil:
    (<Changes>changes).note(
        logical_database(store, key.database), PyBytes_FromStringAndSize(key.data, key.length))


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept with gil:
    (<Changes>(<Hook *>owner).changes).begin_anew()


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept with gil:
    (<Changes>(<Hook *>owner).changes).begin_anew()


@cython.final
@cython.no_gc_clear
cdef class Changes:
    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.keys = {}
        self.apart = set()
        memset(&self.hook, 0, sizeof(Hook))
        self.hook.changes = <void *>self
        memset(&self.consumer, 0, sizeof(Consumer))
        self.consumer.owner = &self.hook
        self.consumer.wants = LISTEN_BEFORE
        self.consumer.before_change = on_before_change
        self.consumer.emptied = on_emptied
        self.consumer.swapped = on_swapped
        effects_attach(keyspace.store, &self.consumer)
        self.attached = True

    def __dealloc__(self):
        self.close()

    def watch(self, uint32_t slot):
        """Note from now on what changes in a slot. O(1)"""
        self.hook.slots[slot & (SLOTS - 1)] = 1

    def close(self):
        """Note nothing any more. More than once does no harm."""
        if self.attached and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)
        self.attached = False

    cdef int note(self, int database, bytes key) except -1:
        """A key is about to change, maybe."""
        place = database, key
        if place not in self.apart:
            self.keys[place] = None
        return 0

    def begin_anew(self):
        """More has changed than can be told by keys."""
        self.is_void = True
