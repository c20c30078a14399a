"""Measures the keys of slots, so that a move can be planned before it copies anything."""

from persistence.migration.streaming import has_sender, has_tables, receives_parts

from libc.stdint cimport uint32_t, uint64_t

from persistence.rdb.core_types cimport core_type
from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport TYPE_HASH, TYPE_STRING, Entry, EntryType, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    Database, Store, store_entry_footprint, store_value_length, store_walk,
)
from shards.keyspace.table cimport table_size

cdef enum:
    KEYS_PER_STEP = 1024
    BUCKET_BYTES = 16           # per key, in a table that is half full


cdef tuple measure_step(Store *store, uint32_t database, uint32_t slot, uint64_t cursor,
                        bint streams):
    cdef uint64_t size, total = 0, documents = 0, element = 0, whole = 0
    cdef EntryType type
    cdef Entry *entry
    cdef size_t i
    store.scratch.count = 0
    cursor = store_walk(store, database, False, cursor, KEYS_PER_STEP, slot, slot, &store.scratch)
    for i in range(store.scratch.count):
        entry = store.scratch.entries[i]
        type, size = entry_type(entry), store_entry_footprint(store, entry)
        total += size + BUCKET_BYTES
        if type == TYPE_STRING:
            continue
        if type == TYPE_HASH or core_type(type) == NULL:
            documents += size
        if core_type(type) != NULL or (size > whole and receives_parts(type)):
            element = max(element, size // max(store_value_length(store, entry), <uint64_t>1))
        elif size > whole and not (has_tables(type) or (streams and has_sender(type))):
            whole = size
    return cursor, (total, documents if database == store.physical[0] else 0, element, whole)


def measure_slot(Keyspace keyspace not None, uint32_t slot, bint streams=True):
    for database in keyspace.slot_databases(slot):
        cursor = None
        while cursor != 0:
            cursor, sizes = measure_step(
                keyspace.store, keyspace.number(database), slot, cursor or 0, streams)
            yield sizes


def add_key_counts(Keyspace keyspace not None, int number, uint32_t[::1] counts not None):
    cdef const Database *database = keyspace.store.databases[keyspace.number(number)]
    cdef uint32_t slot
    if counts.shape[0] != SLOTS:
        raise ValueError("one counter per slot is needed")
    if database != NULL:
        for slot in range(<uint32_t>SLOTS):
            counts[slot] += table_size(database.keys[slot])
