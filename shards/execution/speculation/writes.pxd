"""Turns speculatively executed commands into writes that each touch a single shard.

    all keys in one shard       the command itself
    a strategy that `splits`    an equivalent command per key
    any other strategy          the new value of each changed key
    a key found expired         a lookup, which expires it on its shard too
    a tracking client's read    a note for the key's shard, which will invalidate it

Replicas get the command in place of such new values; see SHARDIS.PART. Without replicas, a new
value is *pending* until its EXEC or script ends, or a command that its shard repeats needs it.
Commands on pending keys add no writes, so a temporary key is sent once, or only deleted.

While keyspace events have subscribers, the writes are applied silently. One shard publishes the
events that the handlers raised instead, so they arrive in Redis's order.
"""

from libc.stdint cimport uint16_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.cross cimport (
    CROSS_FIRST_NON_EMPTY, CROSS_NONDETERMINISTIC, CROSS_PER_KEY, CROSS_PER_STREAM, is_move,
)
from protocol.table cimport CommandSpec
from sessions.buffers.queue cimport CommandQueue
from shards.execution.call.runner cimport Call, Runner
from shards.execution.call.serving cimport Serving
from shards.lane.effects cimport Consumer

cdef class Writes:
    cdef Runner runner
    cdef Serving serving
    cdef Consumer consumer              # attached by the owner; it fills `events`
    cdef Buffer events                  # of the running command
    cdef CommandQueue queue             # the writes
    cdef uint32_t database              # logical
    cdef uint16_t home_slot             # routes messages to this shard
    cdef uint32_t announced             # EventClass bits to publish; 0: writes publish their own
    cdef set awaited                    # remote keys that clients are blocked on
    cdef bint wakes                     # a key with blocked clients has changed
    cdef uint64_t hits                  # the store's counters before the running command
    cdef uint64_t misses
    cdef list referred                  # keys that it has found through patterns; None: none
    cdef bint may_convert               # it may turn its first key into a skiplist
    cdef bint may_defer                 # its new values; set by the owner
    cdef bint is_absorbed               # all its keys are pending
    cdef dict pending                   # key -> its changes, and whether it has been created
    cdef list large                     # pending keys that had a large value lately

    cdef void begin(self, const Call *call) noexcept    # before each command
    # local: its keys are in one shard. False, here and below: a value is too large to send.
    cdef bint prepare(self, const Call *call, bint local) except -1     # if any key is pending
    cdef bint flush(self) except -1                     # after each request
    # After each command.
    cdef bint end(self, const Call *call, bint local, const char *reply, size_t n) except -1


cdef inline bint splits(const CommandSpec *spec) noexcept:
    """Whether a command's writes are commands on single keys, so that no value has to be sent."""
    return is_move(spec.strategy) or spec.strategy in (
        CROSS_PER_KEY, CROSS_FIRST_NON_EMPTY, CROSS_PER_STREAM, CROSS_NONDETERMINISTIC)
