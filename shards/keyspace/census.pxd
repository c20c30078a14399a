"""Publishes a shard's key counts and change counter in shared memory (actors/ipc/live_counts)."""

from libc.stdint cimport uint32_t

from actors.ipc.live_counts cimport DatabaseCounts, LiveCounts, Row
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store

# Of a logical database; all 0 if it is empty. O(1)
cdef DatabaseCounts count_database(const Store *store, uint32_t number) noexcept

cdef class Census:
    cdef Keyspace keyspace
    cdef LiveCounts counts
    cdef Row *row

    cpdef void publish(self) noexcept           # O(databases)
    cpdef void before_reply(self) noexcept      # the same, and counts the reply
