"""A shard's part in the blocked pops that workers have delegated (actors/ipc/delegations).

As the shard of an awaited key, it serves such a command in the same pass as the push, provided that
the command's keys on other shards are quiet. Otherwise it closes the delegation, and the worker
completes the command under locks.

Contract
1. While `must_publish` holds, call `publish_settled` after each message that leaves no run parked,
   no lock held and no key ready.
2. Whoever leaves a waiter in the queue of a key that exists holds a lock, or calls `close`.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

from actors.ipc.delegations cimport Delegations, ShardRow, shared_load
from actors.ipc.move_targets cimport move_targets_in
from actors.ipc.rounds cimport Rounds
from protocol.buffer cimport Buffer
from shards.execution.call.runner cimport Runner
from shards.execution.state.blocking cimport Blocking, Waiter
from shards.execution.state.locks cimport Locks, Ticket

cdef class Delegates:
    cdef Runner runner
    cdef Locks locks
    cdef Blocking blocking
    cdef object unregister              # removes a waiter, given its transaction ID
    cdef Rounds rounds
    cdef Delegations *shared            # NULL until `join`
    cdef ShardRow *row
    cdef int shard
    cdef dict by_id                     # transaction ID -> Delegation
    cdef dict by_cell
    cdef int64_t version                # of `workers`
    cdef list workers
    cdef Buffer command, arguments, reply

    cdef int join(self, Rounds rounds, int shard) except -1
    # One of the waiter's keys is ready. Returns its reply, which is empty if its wait has ended
    # elsewhere, or None if its worker has to complete it. `ending`: see Serving.serve.
    cdef bytes serve(self, const Waiter *waiter, Ticket ending, accounts)
    # Keep other shards from serving a pop. False: it is too late, and the waiter must be removed.
    cdef bint close(self, const Waiter *waiter) except -1
    # The same for all pops that wait for this key, which a transaction has locked late.
    cdef int close_all(self, uint32_t database, bytes key) except -1
    cdef int forget(self, uint64_t id) except -1
    cdef int forget_worker(self, uint32_t worker) except -1
    cdef void publish_settled(self) noexcept


cdef inline bint must_publish(Delegates delegates) noexcept:
    """Whether other shards, or the workers' fences, ask if this shard is settled."""
    return len(delegates.by_id) > 0 or delegates.row != NULL and shared_load(
        &move_targets_in(delegates.rounds.base, delegates.rounds.size).used_rows) != 0
