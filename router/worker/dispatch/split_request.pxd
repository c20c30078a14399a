"""The state of a request that is split by shard (coordinator.pxd).

Its behaviour comes in layers: request_stats, reply_merging, and the phases in coordinator.pyx.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport RunHeader, TransactionHeader
from router.worker.dispatch.batches cimport Batches
from router.worker.dispatch.bundler cimport Member
from router.worker.dispatch.keyless cimport Item, Plan, Slice
from sessions.buffers.output cimport Output

cdef enum Policy:               # how the participants' replies are merged
    POLICY_NONE                 # the command is not split here
    POLICY_INTERLEAVE           # array elements in the order of the keys
    POLICY_STREAMS              # the same, but some keys have none: see stream_reads.pxd
    POLICY_SUM
    POLICY_SUCCEEDED            # the first reply, as all are alike
    POLICY_EXEC                 # replies in the order of the commands
    POLICY_SINGLE               # one command on one shard, in a bundle
    POLICY_FAN_OUT              # as the command declares: see keyless.pxd
    POLICY_SUMMARY              # likewise: see strategies.Summary

cdef enum Phase:
    PHASE_LOCK
    PHASE_COMMIT
    PHASE_RELEASE               # the client has been answered
    PHASE_ONLY                  # without locks: contracts 4 and 5
    PHASE_IDLE

cdef struct Participant:
    int32_t shard
    uint32_t item_count
    Item *first
    uint8_t watches             # the client watches keys on this shard
    uint8_t locked              # it holds locks, or has been asked for them
    uint8_t prepared            # its commands wait for COMMIT
    uint8_t pending             # its reply is incomplete, or has not passed validation
    uint8_t awaited             # a bit for each phase with an unanswered run
    uint32_t bytes_in_flight    # of these runs
    uint32_t blocks             # of its reply, still to arrive on the bulk link
    uint64_t journal_at
    Slice reply                 # `output` without the lock grant
    Output output

cdef class SplitRequest(Member):
    cdef Batches batches
    cdef uint8_t phase, policy, writes
    cdef uint8_t journaled, watch_failed
    cdef uint8_t is_oversize        # a reply was dropped: see protocol/oversize
    cdef uint8_t is_planned         # it has keyless commands, so all of `plan` is set
    cdef uint8_t is_summarized      # `merged` is the reply, and the shards count the lookups
    cdef uint8_t is_long            # contract 13. `merged` is a LongReply, or None for KEYS.
    cdef uint16_t command
    cdef bytes error                # why it cannot complete, or None
    cdef object merged              # owns the replies that no shard has sent as they are
    cdef uint32_t client, sequence  # the session's slot, and the reply's place in its ring
    cdef uint64_t executed_ns       # by all shards, and merging here
    cdef uint64_t duration_ns       # less than that if the shards ran in parallel
    cdef dict slow                  # offset in `request` -> nanoseconds; or None
    cdef int64_t watched_until_ms   # the earliest deadline of a watched key
    cdef uint64_t total             # the sum, the streams with entries, or the keys up to an error
    cdef uint64_t reply_bytes       # from all shards, if a limit applies to the client
    cdef RunHeader run              # what all its runs have in common
    cdef TransactionHeader label
    cdef Participant *participants  # owned, in shard order
    cdef uint32_t count, capacity
    cdef Item *items                # in `plan.items`, in the client's order
    cdef uint32_t item_count
    cdef Plan plan
    cdef Buffer request             # as the client sent it
    cdef Buffer spreads             # of an EXEC: the layout of spreading.pxd


cdef inline bint has_commands(uint8_t policy) noexcept:
    """Whether the items are whole commands."""
    return policy in (POLICY_EXEC, POLICY_SINGLE, POLICY_FAN_OUT)


cdef inline bint is_merged(uint8_t policy) noexcept:
    """Whether a function of the command builds the reply."""
    return policy == POLICY_FAN_OUT or policy == POLICY_SUMMARY


cdef inline bint is_error(Slice reply) noexcept:
    return reply.size and reply.data[0] == c"-"
