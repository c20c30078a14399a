"""Measures the memory of a slot's keys, so that a move can be planned before it copies anything."""

from persistence.migration.streaming import receives_parts

from libc.stdint cimport uint32_t, uint64_t

from persistence.rdb.core_types cimport core_type
from shards.keyspace.entry cimport TYPE_STRING, Entry, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store, store_entry_footprint, store_value_length, store_walk

cdef enum:
    KEYS_PER_STEP = 1024
    BUCKET_BYTES = 16           # per key, in a table that is half full


cdef tuple measure_step(Store *store, uint32_t database, uint32_t slot, uint64_t cursor):
    cdef uint64_t size, total = 0, indivisible = 0
    cdef Entry *entry
    cdef size_t i
    store.scratch.count = 0
    cursor = store_walk(store, database, False, cursor, KEYS_PER_STEP, slot, slot, &store.scratch)
    for i in range(store.scratch.count):
        entry = store.scratch.entries[i]
        size = store_entry_footprint(store, entry)
        total += size + BUCKET_BYTES
        if entry_type(entry) == TYPE_STRING:
            continue
        if core_type(entry_type(entry)) != NULL or (
                size > indivisible and receives_parts(entry_type(entry))):
            size //= max(store_value_length(store, entry), <uint64_t>1)
        indivisible = max(indivisible, size)
    return cursor, total, indivisible


def measure_slot(Keyspace keyspace not None, uint32_t slot):
    for database in keyspace.slot_databases(slot):
        cursor = None
        while cursor != 0:
            cursor, total, indivisible = measure_step(
                keyspace.store, keyspace.number(database), slot, cursor or 0)
            yield total, indivisible
