"""A shard's part in the blocked commands that workers have delegated (actors/ipc/delegations).

As the shard of an awaited key, it serves such a command in the same pass as the push, provided that
the command's keys on other shards are quiet. Otherwise it closes the delegation, and the worker
completes the command under locks. As the shard of a move's target, it vouches for the key's type,
and adds the elements that are delivered to it.

Contract
1. `receive` all arrivals before executing a message, then set `received`. Call `suspend` first if a
   lock outside the rounds is to follow.
2. Call `publish` after each message while `must_publish` holds. The shard is settled if no run is
   parked, no lock is held and no key is ready.
3. Whoever leaves a waiter in the queue of a key that exists holds a lock, or calls `close`.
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
    cdef uint32_t epoch
    cdef dict by_id                     # transaction ID -> Delegation
    cdef dict by_cell
    cdef Blocking targets               # of moves, to learn when one is created or replaced
    cdef int64_t offers                 # as of the last search for deliveries
    cdef int64_t received               # the same, once those have been executed
    cdef int64_t version                # of `workers`
    cdef list workers
    cdef Buffer command, arguments, reply

    cdef int join(self, Rounds rounds, int shard, uint32_t epoch) except -1
    # One of the waiter's keys is ready. Returns its reply, which is empty if its wait has ended
    # elsewhere, or None if its worker has to complete it. `ending`: see Serving.serve.
    cdef bytes serve(self, const Waiter *waiter, Ticket ending, accounts)
    # Keep other shards from serving a pop. False: it is too late, and the waiter must be removed.
    cdef bint close(self, const Waiter *waiter) except -1
    # The same for all pops that wait for this key, which a transaction has locked late.
    cdef int close_all(self, uint32_t database, bytes key) except -1
    cdef int forget(self, uint64_t id) except -1
    cdef int forget_worker(self, uint32_t worker) except -1
    cdef int publish(self, bint is_settled, bint accepts) except -1
    # The shard's key counts have just been published.
    cdef void note_counted(self) noexcept
    cdef void suspend(self) noexcept
    # The committed deliveries for this shard, in order. Mere offers are withdrawn. O(shards)
    cdef list arrivals(self)
    # Add the element of one of them to its target.
    cdef int receive(self, tuple arrival) except -1


cdef inline bint must_publish(Delegates delegates) noexcept:
    """Whether other shards, or the workers' fences, ask if this shard is settled."""
    return len(delegates.by_id) > 0 or delegates.row != NULL and shared_load(
        &move_targets_in(delegates.rounds.base, delegates.rounds.size).used_rows) != 0


cdef inline bint has_offers(Delegates delegates) noexcept:
    return delegates.row != NULL and shared_load(&delegates.row.offers) != delegates.offers
