"""Turns speculatively executed commands into writes that each touch a single shard.

    all keys in one shard       the command itself
    DEL, MSET, pops and moves   an equivalent command per key; XREADGROUP too
    anything else               the new value of each changed key
    a key found expired         a lookup, which expires it on its shard too
    a tracking client's read    a note for the key's shard, which will invalidate it

While keyspace events have subscribers, the writes are applied silently. One shard publishes the
events that the handlers raised instead, so they arrive in Redis's order.
"""

from libc.stdint cimport uint16_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from sessions.buffers.queue cimport CommandQueue
from shards.execution.call.runner cimport Call, Runner
from shards.execution.call.serving cimport Serving
from shards.lane.effects cimport Consumer

cdef enum Trait:                        # of a command
    SPLITS = 1                          # into an equivalent command per key
    FILTERS_ELEMENTS = 2                # its result may be small although an operand is large
    IS_RANDOM = 4
    IS_SPECIAL = 8                      # `Rehearsal.admits` has to look at its name
    REPEATS_PER_KEY = 16                # it also changes keys without raising events

cdef class Writes:
    cdef Runner runner
    cdef Serving serving
    cdef bytes traits                   # by command id
    cdef Consumer consumer              # attached by the owner; it fills `events`
    cdef Buffer events                  # of the running command
    cdef CommandQueue queue             # the writes
    cdef uint16_t home_slot             # routes messages to this shard
    cdef uint32_t announced             # EventClass bits to publish; 0: writes publish their own
    cdef set awaited                    # remote keys that clients are blocked on
    cdef bint wakes                     # a key with blocked clients has changed
    cdef uint64_t hits                  # the store's counters before the running command
    cdef uint64_t misses
    cdef bint may_convert               # it is a SORT whose source is not yet a skiplist

    cdef void begin(self, const Call *call) noexcept    # before each command
    # After it. local: its keys are in one shard. False: its result is too large to send.
    cdef bint end(self, const Call *call, bint local, const char *reply, size_t n) except -1
