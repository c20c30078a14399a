"""Which keys of some slots have changed since another shard was sent them, which is to have them.

A consumer of effects (shards/lane/effects), attached while slots are on their way. All others cost one
look at a byte for each change.
"""

from libc.stdint cimport uint8_t

from shards.keyspace.keyspace cimport Keyspace
from shards.lane.effects cimport Consumer

cdef struct Hook:
    void *changes               # borrowed: the Changes that it is part of
    uint8_t slots[16384]        # 1: its keys are noted

cdef class Changes:
    """The changed keys of the slots that are watched; `close` ends it."""

    cdef Keyspace keyspace
    cdef Consumer consumer
    cdef Hook hook
    cdef bint attached
    cdef readonly dict keys     # (database, key) of each, to be taken out by whoever sends it
    cdef readonly set apart     # others, whose changes are told otherwise (following.pyx)
    cdef readonly bint is_void  # a database was emptied, or two were swapped: all has to be sent anew

    cdef int note(self, int database, bytes key) except -1
