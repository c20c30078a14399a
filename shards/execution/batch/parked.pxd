"""Runs that cannot execute at once, and the shard's side of transactions.

A run is parked (state/waiting) while its bytes have not come by the bulk link, while a key of its
next command is locked, or while an earlier run of its client is parked. Other clients continue.
While its worker is stalled (answers.pxd) a run stays parked, unless it is the worker's own
(RUN_INTERNAL): others may wait for locks that only it can release.

Every command of a parked run queues on its keys at once, so nothing admitted later can overtake it.
A bulk run cannot do that, so its worker sends the client's next commands to no other shard.

A command runs at the time of its position (actors/ipc/timeline), however long it was parked. A slow
pipeline is *deferred* after a time slice, or sooner if a later request has stopped its clock: the
rest takes a new position, behind other clients.
See docs/internals/decisions/one-clock.md.

A suspended client (protocol/backpressure) gives up its tickets, and is deferred when it continues.

Without tickets, no command is checked for locks. With some, its slot's counter usually shows that a
single-key command is free (`is_untouched`).
"""

from libc.stdint cimport int32_t, int64_t, uint32_t

from actors.ipc.contention cimport Contention
from protocol.envelope cimport (
    RUN_LOCKS, RUN_RELEASE, CancelHeader, RunHeader, may_defer, parts_left,
)
from protocol.native cimport likely
from protocol.table cimport KEYS_NONE, CommandSpec, has_one_key
from shards.execution.batch.answers cimport Answers, Peer
from shards.execution.batch.long_reads cimport LongReads
from shards.execution.call.runner cimport Runner, is_clock_stopped
from shards.execution.call.serving cimport Serving
from shards.execution.state.locks cimport Locks, slot_is_quiet
from shards.execution.state.waiting cimport Transaction
from shards.keyspace.keyspace cimport Key, Keyspace, Store

cdef enum:
    WRITES = 1                  # protocol.commands.F.WRITE, which parked.pyx holds it against
    STOPPED_MS_MAX = 5          # a pipeline may run this long while its clock stands still
    SLICE_MS = 10               # and this long otherwise

cdef class ParkedRuns:
    cdef Answers answers
    cdef Runner runner
    cdef Keyspace keyspace              # the runner's
    cdef Store *store                   # the keyspace's
    cdef Serving serving                # the answers'
    cdef Locks locks                    # these two are shared with `serving`
    cdef dict transactions
    cdef LongReads long_reads
    cdef object on_debts                # called with a RELEASE that has arguments; or None
    cdef list spare                     # empty deques, which are expensive to create
    cdef int32_t commit_id              # of SHARDIS.COMMIT; -1 where the table has no such command
    cdef bint has_more                  # the executor has work that no link will announce
    cdef int64_t written                # `locks.position` at the last write of a transaction
    cdef object deferred                # deque of ParkedRun, by position; at most one per client
    cdef uint32_t overtakable           # how many parked runs are: see overtaking.pxd
    cdef Contention *contention         # this shard's; or NULL
    cdef int64_t started_ms             # system time when the current message or parked run began

    cdef int run_or_park(self, uint32_t link, const RunHeader *run) except -1
    cdef int run_rest_or_park(self, uint32_t link, const RunHeader *run, uint32_t done,
                              const char *raw) except -1
    cdef int receive_bulk(self, uint32_t link) except -1
    cdef int unpark(self, uint32_t link) except -1
    cdef int cancel(self, uint32_t link, const CancelHeader *header) except -1
    cdef int run_granted(self) except -1
    cdef int run_deferred(self) except -1
    # Recovery after a worker's death.
    cdef int remove_links(self, uint32_t link) except -1
    cdef int adopt_commit(self, bytes data) except -1
    cdef int adopt_write(self, bytes data) except -1
    cdef int complete(self, Transaction transaction, number) except -1


cdef inline bint has_parked(Peer peer, uint32_t client) except -1:
    return len(peer.runs) != 0 and client in peer.runs


cdef inline bint is_pinned(const RunHeader *run) noexcept:
    """Whether a run is part of a cross-shard request that keeps no locks."""
    return parts_left(run) and run.flags & (RUN_LOCKS | RUN_RELEASE) != RUN_LOCKS


cdef inline bint should_defer(ParkedRuns parked, const RunHeader *run) except -1:
    if not may_defer(run):
        return False
    if is_clock_stopped(parked.runner):
        return parked.runner.system_ms() - parked.started_ms > STOPPED_MS_MAX
    if likely(parked.runner.begun < parked.runner.next_ms_ticks     # so `now_ms` is current
              and parked.store.now_ms - parked.started_ms <= SLICE_MS):
        return False
    return (parked.runner.timeline is not None and parked.started_ms != 0
            and parked.runner.system_ms() - parked.started_ms > SLICE_MS)


cdef inline bint is_untouched(ParkedRuns parked, const CommandSpec *spec, const Key *key):
    """Whether a command has at most this one key, and no lock blocks it. False: build a ticket."""
    cdef Locks locks = parked.locks
    cdef bint writes = spec.flags & WRITES
    if spec.key_mode == KEYS_NONE:
        return not writes and not locks.mode_blocks(False)
    if not has_one_key(spec) or locks.mode_blocks(writes):
        return False
    return likely(slot_is_quiet(locks, key.slot)) or not locks.key_blocks(key.hash, writes)
