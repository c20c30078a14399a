"""A cross-shard blocking command: its places in the shards' wait queues, and its locks.

All attempts are transactions with the same ID, under which the shards reserve keys for it.

Contract
1. It never waits for a lock while a shard may reserve keys for it, which could deadlock. With
   places it only tries the locks; if that fails it suspends its places, and then waits.
2. Control messages (`leave`, `decline`) overtake runs, so they go only to shards that have
   answered every run that locks, registers or commits.
3. A wake-up message may be stale, unless `is_undisturbed`.
4. While its delegation is open, a shard may serve it at any time. So `revoke` comes before anything
   else that could end the wait.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t

from router.worker.blocking.cells cimport Cells
from router.worker.transactions.transaction cimport Transaction
from sessions.core.session cimport Session

cdef class Request(Transaction):
    cdef readonly Session session
    cdef object command
    cdef list args              # with `$` resolved once it has blocked
    cdef readonly list keys
    cdef Py_ssize_t keys_at     # index of the first key in `args`
    cdef uint8_t strategy       # protocol/cross.pxd
    cdef bint takes             # false for XREAD, which gets no reservations
    cdef list awaited           # the keys that it blocks on
    cdef list wanted            # SHARDIS.WAIT's options
    cdef bytes group            # of XREADGROUP; or None
    cdef int64_t timeout_ms
    cdef readonly int64_t queued_ns     # monotonic; orders the wait queues. 0: not queued yet
    cdef readonly list shards   # where it has places
    cdef bint is_partial        # it has left some queues, expecting to succeed
    cdef bint is_suspended      # its places get no reservations
    cdef bint is_undisturbed    # it has never given up a place or a reservation
    cdef bint is_registering    # without holding locks
    cdef bint is_lost           # a shard with one of its places has died
    cdef int32_t woken_by       # the shard of the last wake-up message; or -1
    cdef bytes reply            # set as soon as the client may have it
    cdef Cells cells
    cdef int cell               # of its delegation; or -1
    cdef int64_t tag            # in that cell

    # Raises CommandError if the arguments are invalid.
    cdef int parse(self) except -1
    cdef int32_t shard_of(self, bytes key) noexcept
    cdef dict by_shard(self, list keys)
    # Send a command whose reply does not matter.
    cdef int tell(self, int32_t shard, list args, int key_at) except -1
    # Raises ShardAbsent if one of these shards is down, busy or stuck.
    cdef int require(self, shards) except -1
    # The replies of each participant, one by one. Raises ShardAbsent.
    cdef dict take_replies(self)
    # Begin a delegation, and return its terms for these shards; empty if there can be none.
    cdef bytes delegate(self, shards)
    # Let the shards serve it, now that it is in all their queues.
    cdef void open_delegation(self) noexcept
    # Close the delegation. Returns -1, or the shard that has served it and whose reply will come.
    cdef int32_t revoke(self) noexcept
    # `stale`: the shards that have yet to learn that another one has served it.
    cdef int end_delegation(self, list stale) except -1
    # Take its places, while it holds the locks of the awaited keys.
    cdef int join(self) except -1
    # Give up its places in these shards, in order with the transaction's runs.
    cdef int leave_with_runs(self, shards) except -1
    cpdef int leave(self) except -1
    # Release its reservations and suspend its places. Those behind it wait until it resumes.
    cdef int decline(self) except -1
    cdef int resume_places(self) except -1
