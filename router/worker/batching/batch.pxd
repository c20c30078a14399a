"""Runs the requests of several clients as one transaction.

Dependent requests (multi-key commands, scripts, and EXECs that contain either):

    LOCK       every shard locks its keys, returns copies of the small ones and flags the rest
    SPECULATE  one shard, *home*, runs the ordinary handlers with the copies, and rolls back
    COMMIT     every shard applies its writes

Large values stay put: their shard is home. If scripts turn out to use undeclared keys of other
shards, those are locked too and the batch is run again. EXECs that split by shard skip that
step, as their commands are the writes.

Without the AOF or replication, the replies leave with the COMMIT: it reaches the shards even if
this worker dies, and later commands come after it in the order. Messages and invalidations have no
such order, so a batch that publishes, or is for a tracking client, waits for the acknowledgements.

`steps` is a generator that yields until the shards have answered. It raises CommandError if nothing
has run, and ShardLost if the outcome is unknown.
"""

from libc.stdint cimport int32_t, int64_t

from router.worker.transactions.transaction cimport Transaction

cdef class Batch(Transaction):
    cdef object hints           # hints.Hints
    cdef object unbatch         # called with a member that has to run on its own
    cdef list members           # that wait for a reply, in order of arrival
    cdef object steps
    cdef bint may_answer        # before the shards acknowledge the commit
    cdef bint is_cut            # some commands have not run
    cdef list replies           # to the first commands; the rest have not run
    cdef bytes times            # their nanoseconds, a uint64_t each; None: they were not measured
    cdef list undeclared        # keys
    cdef set refused            # undeclared keys of the late locks that have failed
    cdef set unread             # keys whose values need not be copied
    cdef dict folds             # key -> its group, for SHARDIS.COPIES
    cdef list homes             # that large keys have demanded so far
    # Of the current attempt:
    cdef int32_t home           # -1: not chosen yet
    cdef int64_t first_ms       # the earliest time of a grant
    cdef dict flags             # key -> protocol.probes flags, if it has any
    cdef dict copies            # by shard
    # For the Batcher:
    cdef object queue           # that it holds up; or None
    cdef bint is_finished       # it has no members left, and waits only for its shards
    cdef bint is_full           # more members were waiting
    cdef bint overlaps          # another batch of its queue was in flight
    cdef bint is_split          # from another batch
    cdef int age                # timer ticks
    cdef int64_t started_ns
    cdef object error           # aborts it; or None

    cdef int expel(self, list members, bint backs_off) except -1

# Unless it has committed, have home reset the library variables that its functions have changed.
cdef int discard_speculation(Batch batch) except -1
