"""Carries single-shard commands to their shards, as one SHARDIS.CALLS per shard and round trip.

It also takes the transaction's locks. The first round trip waits for them, with its commands right
behind. Later keys are only tried, since waiting could deadlock, and a conflict raises NeedsMore.
Methods that wait must run in a fiber.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from router.worker.dispatch.dispatch cimport WorkerDispatcher
from router.worker.transactions.transaction cimport Transaction

cdef class Call:
    """A command of a script or EXEC, which runs as any number of single-shard *parts*."""

    cdef bytes raw
    cdef readonly bytes reply   # None until it has run
    cdef bytes guess            # what the script was told instead; or None
    cdef list keys              # None if it has none, or nothing needs them
    cdef object results         # its part's reply; if set to a list, those of all parts
    cdef list events            # SHARDIS.ANNOUNCE commands for its captured events; or None
    cdef uint64_t nanoseconds
    cdef int32_t id
    cdef int32_t shard          # of its first key
    cdef uint16_t database
    cdef uint8_t resp
    cdef uint8_t audience
    cdef uint8_t kind           # these three are the pipeline's
    cdef uint8_t stage
    cdef uint8_t traits

cdef class Transport:
    cdef object shards          # scope.Shards
    cdef object transaction     # theirs,
    cdef Transaction native     # and its native half
    cdef WorkerDispatcher dispatcher
    cdef dict outboxes          # by shard, for the next round trip
    cdef list parts             # the Call and the Outbox of each, in order
    cdef size_t queued_bytes
    cdef int64_t growth         # of the shards' memory since the last rollback
    cdef bint has_guesses       # the queued calls may stem from a wrong guess
    cdef bint wakes             # a call has changed a key with blocked clients

    # Lock these keys before the next commands run.
    cdef int lock(self, keys) except -1
    cdef int add(self, Call call, int32_t shard, bytes raw, uint8_t mode,
                 uint32_t sequence) except -1
    # Run what was added, and give each call its results. Raises NeedsMore, ShardAbsent, ShardLost.
    cdef int round_trip(self) except -1
    # Keeps the locks and the time.
    cdef int rollback(self) except -1

cdef bytes encode(list args)
cdef int32_t shard_of(WorkerDispatcher dispatcher, bytes key) except -1
