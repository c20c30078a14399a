"""The transaction of one batch. Nothing here waits: the owner polls `is_answered`.

    begin                       also to abort and start again
    send ... answers            any number of times, starting with the lock requests
    prepare                     only if `can_commit` says no
    commit, then outcome
    release

All COMMITs leave in one round, through the journal, so they reach every shard or none even if this
worker dies. That saves the PREPARE round trip.
"""

from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t

from router.worker.dispatch.dispatch cimport WorkerDispatcher
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport Session

cdef packed struct Caller:      # what the members of a batch have in common
    bint is_independent         # they are EXECs that split by shard
    bint watches
    uint16_t database
    uint16_t resp
    uint32_t user
    uint64_t client             # 0 unless the batch is for a single client
    uint16_t flags              # RUN_NO_TOUCH or 0
    bint tracks                 # the keys that it reads are remembered for invalidation

cdef class Pool:
    cdef list idle              # participants; None: the pool is closed

    cdef int close(self) except -1

cdef class Participant:
    cdef Session session        # internal, pinned to the shard
    cdef object link            # the dispatcher's at the start; another one means that it was lost
    cdef Pool pool              # where it goes once it is idle; None while in use
    cdef bint is_committing
    cdef bytes used             # argument of SHARDIS.USED; or None

cdef class Transaction:
    cdef WorkerDispatcher dispatcher
    cdef Caller caller
    cdef Pool pool
    cdef dict participants      # by shard
    cdef uint64_t id
    cdef uint64_t number
    cdef int64_t time_ms
    cdef bytes headers          # of all writes
    cdef bytes raw
    cdef dict parts             # the same by shard, as CommandQueues
    cdef list journaled
    cdef bint is_prepared       # the shards have their parts
    cdef bint is_committed      # until then, it can be aborted without a trace
    cdef bint is_released

    cdef int begin(self) except -1
    cdef Participant participant(self, int32_t shard)
    cdef int send(self, int32_t shard, uint16_t flags, CommandQueue commands) except -1
    cdef bint is_answered(self) except -1
    # Raises CommandError if any shard was lost.
    cdef int require_all(self) except -1
    # A shard's replies, decoded. Calls `require_all`.
    cdef list answers(self, int32_t shard)
    cdef int set_writes(self, bytes headers, bytes raw) except -1
    cdef bint can_commit(self) except -1
    cdef int prepare(self) except -1
    cdef int commit(self) except -1
    # The raw replies of each shard to its writes. Raises ShardLost.
    cdef dict outcome(self)
    cdef int shard_down(self, int32_t shard) except -1
    cdef int release(self) except -1
