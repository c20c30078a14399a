"""Publishes a shard's key counts and change counter in shared memory (actors/ipc/live_counts)."""

from actors.ipc.live_counts cimport LiveCounts, Row
from shards.keyspace.keyspace cimport Keyspace

cdef class Census:
    cdef Keyspace keyspace
    cdef LiveCounts counts
    cdef Row *row

    cpdef void publish(self) noexcept           # O(databases)
    cpdef void before_reply(self) noexcept      # the same, and counts the reply
