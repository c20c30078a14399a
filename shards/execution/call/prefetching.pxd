"""Prefetches the keys of commands that are about to run, so that their cache misses overlap."""

from libc.stdint cimport uint32_t

from protocol.envelope cimport CommandHeader
from shards.execution.call.runner cimport load_key
from shards.keyspace.keyspace cimport Key, Store
from shards.keyspace.store cimport store_prefetch_all

cdef enum:
    PREFETCH_WINDOW = 16
    PREFETCH_COMMANDS_MIN = 4
    PREFETCH_COMMANDS_MAX = 512     # their keys fit in the L2 cache


cdef inline void prefetch_commands(Store *store, uint32_t database, const CommandHeader *headers,
                                   size_t count, const char *raw) noexcept:
    """Prefetch the first key of each command, for up to PREFETCH_COMMANDS_MAX of them."""
    cdef Key keys[PREFETCH_WINDOW]
    cdef Key *key = keys
    cdef size_t i
    if count < PREFETCH_COMMANDS_MIN:
        return
    for i in range(min(count, <size_t>PREFETCH_COMMANDS_MAX)):
        if headers[i].key_offset:
            load_key(key, store, database, &headers[i], raw)
            key += 1
            if key - keys == PREFETCH_WINDOW:
                store_prefetch_all(store, keys, PREFETCH_WINDOW)
                key = keys
        raw += headers[i].length
    store_prefetch_all(store, keys, <uint32_t>(key - keys))
