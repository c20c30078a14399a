"""The shard's side of bundles (protocol/bundles).

Contract
1. A bundle executes once it has all its keys here, as one record and at one time. It keeps them
   locked until it is released, so the rest of the shard sees an ordinary committed transaction.
2. A *chained* bundle has a part on every shard, and executes after all earlier chained ones. If it
   is in every log, then so are they. It may therefore use keys that they still hold.
3. Chained bundles log their debts in order, so that recovery never completes one of them and erases
   an earlier one.
4. A bundle outlives its worker, and the router releases it (router/control/supervisor/fence).
"""

from libc.stdint cimport int64_t, uint32_t

from actors.ipc.contention cimport Contention
from protocol.buffer cimport Buffer
from protocol.envelope cimport RunHeader
from shards.execution.batch.parked cimport ParkedRuns

cdef class Bundles:
    cdef ParkedRuns parked
    cdef dict by_id                 # Bundle, until it is released
    cdef object queued              # deque of the chained ones that have not executed
    cdef dict chained               # those that have, in order
    cdef Buffer mark                # the payload of a member's mark
    cdef Contention *contention     # this shard's; NULL: requests have no positions
    cdef int64_t locked_since_ms    # as published there
    cdef public frozenset skipped_rules     # for the negative controls of the simulation

    # Take either step from a worker, given the position of its round.
    cdef int take(self, uint32_t link, const RunHeader *run, int64_t position) except -1
    # Take a dead worker's BUNDLE_COMMIT from its intent log.
    cdef int adopt(self, const RunHeader *run, int64_t position) except -1
    cdef int forget_link(self, uint32_t link) except -1
    # Release a bundle for the router. False: this transaction is not a bundle.
    cdef bint end(self, object id) except -1
    cdef int publish_lock_age(self) except -1
