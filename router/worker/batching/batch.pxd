"""Runs the requests of several clients as one transaction.

Dependent requests (multi-key commands, scripts, and EXECs that contain either):

    LOCK       every shard locks its keys, returns copies of the small ones and flags the rest
    REHEARSE   one shard, *home*, runs the ordinary handlers with the copies, and rolls back
    COMMIT     every shard applies its writes

Large values stay put: their shard is home. If scripts turn out to use undeclared keys of other
shards, those are locked too and the batch is rehearsed again. EXECs that split by shard skip the
rehearsal, as their commands are the writes.

Without the AOF or replication, the replies leave with the COMMIT: it reaches the shards even if
this worker dies, and later commands come after it in the order. Messages and invalidations have no
such order, so a batch that publishes, or is for a tracking client, waits for the acknowledgements.

`steps` is a generator that yields until `transaction` is answered. It raises CommandError if
nothing has run, and ShardLost if the outcome is unknown.
"""

from libc.stdint cimport int32_t, int64_t

from router.worker.batching.transaction cimport Caller, Pool, Transaction
from router.worker.dispatch.dispatch cimport WorkerDispatcher

cdef class Batch:
    cdef WorkerDispatcher dispatcher
    cdef Caller caller
    cdef Pool pool
    cdef object hints           # hints.Hints
    cdef object unbatch         # called with a member that has to run on its own
    cdef list members           # that wait for a reply, in order of arrival
    cdef object steps
    cdef Transaction transaction
    cdef bint is_committed      # until then, it can be aborted without a trace
    cdef bint may_answer        # before the shards acknowledge the commit
    cdef bint is_cut            # some members have not run
    cdef bytes replies          # of the first members; the rest have not run
    cdef list watching          # those of the first members that have watches
    cdef set scripts            # their hashes
    cdef int64_t calls          # commands of the members that have scripts
    cdef list undeclared        # keys
    cdef list lacking           # those of them that were not expected
    cdef list homes             # that large keys have demanded so far
    # Of the current transaction:
    cdef int32_t home           # -1: not chosen yet
    cdef dict flags             # key -> protocol.probes flags, if it has any
    cdef dict copies            # by shard

    cdef int start(self, bint is_independent) except -1
    cdef int release(self) except -1
    cdef int expel(self, list members, bint backs_off) except -1
    cdef int _begin(self) except -1
    cdef dict _by_shard(self, list more, list members)
    cdef int _lock(self, dict keys, bint copies, int64_t position) except -1
    cdef list _take_grants(self, dict keys, bint is_late)
    cdef list _choose_home(self)
    cdef int _rehearse(self, list members, bint explores) except -1
    cdef bint _accept(self, list members, list outcome) except -1
