"""The output that one process holds because replicas lack a write, or cannot get it yet.

Replies stay in their sessions' buffers. Before each write, the driver asks how many bytes may go.
New bytes that have to wait become a *stretch*, and later output follows it. There are two rules:

1. With min-sync-replicas, output that can reveal the dataset (sessions/core/exposure) waits until
   the current ticket is confirmed; see actors/ipc/confirmations.
2. Otherwise, on a primary with a replication stream, the reply to a write waits until the stream
   may pass that write (`Rounds.ordered`). A shard that stalls amid a pipeline then keeps no
   acknowledged write from the replicas, and they still get that pipeline in order. A plain run's
   position comes with its reply. Any other write counts as the latest one.

While the stream is congested, a session may send a little input per confirmation. So bulk writers
are slowed down to the replicas' pace, and other clients, such as sentinels, are not.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.confirmations cimport Confirmations, Words
from actors.ipc.rounds cimport Rounds
from sessions.core.session cimport Session

cdef class HeldReplies:
    cdef Confirmations board
    cdef Words *words
    cdef int64_t *is_waiting            # this worker's
    cdef int64_t generation
    cdef object dispatcher, on_held, nudge
    cdef dict backlogs                  # by session, while it has stretches or was just released
    cdef object stretches               # of all sessions, oldest first
    cdef int64_t inputs_after           # the value of `confirmed` since which these two count:
    cdef int64_t input_bytes            # from all sessions; the shards may not have run it yet
    cdef dict inputs                    # bytes by session, while the stream is congested
    cdef readonly bint is_on            # if not, only what is already held keeps waiting
    cdef public Rounds rounds           # None unless rule 2 applies
    cdef public object on_unordered     # has to have `release` called soon
    cdef public bint is_polled          # it has been called
    cdef int64_t ordered                # the last result of `rounds.ordered`
    cdef bint is_stalled                # rule 2 has held the oldest stretch for long
    cdef public bint is_watched         # `on_held` has been called
    cdef public size_t session_bytes_max, bytes_max
    cdef readonly size_t bytes
    cdef public uint64_t waits, wait_us, timeouts

    # SIZE_MAX: all of it.
    cdef size_t sendable(self, Session session) except? 0
    # Whether output that is added now could be held.
    cdef bint may_hold(self, Session session) noexcept
    cdef int note_sent(self, Session session, size_t n) except -1
    # Whether its next unsent byte is held.
    cdef bint blocks_output(self, Session session) except -1
    # Returns `blocks_input` if the stream is congested, and otherwise false.
    cdef bint note_read(self, Session session, size_t n) except -1
    # Whether to stop reading from it.
    cdef bint blocks_input(self, Session session) except -1
    cdef int forget(self, Session session) except -1
    cdef bint _is_confirmed(self, int64_t ticket) except -1
    cdef bint _is_ordered(self, int64_t position) except -1
    cdef bint _may_go(self, int64_t ticket, int64_t position) except -1
    cdef bint _awaits_replicas(self) except -1
    cdef bint _is_congested(self) except -1
    cdef int _watch(self) except -1
    cdef int _hold(self, Session session, backlog, size_t n, int64_t ticket,
                   int64_t position) except -1
    cdef int _close_until(self, int64_t time_us) except -1
