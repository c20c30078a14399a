"""Commands that wait: blocked, run again when one of their keys is ready, answered.

    run_one says RAN_BLOCKED            -> block: the command waits (shards/execution/state/blocking)
    after a command, or whatever is
    one step for all others             -> serve: whoever waits for a key that was noted is run again
    its time is up; CLIENT UNBLOCK      -> answered without another run
    its client has gone                 -> dropped; nothing is ever taken for it

As in Redis 7.2, a key that was noted is looked at in the order of the notes, and its waiters in the order
in which they came; each one whose type the key has is run again, from its start. What it notes in turn
(BLMOVE) is served afterwards. One that finds nothing waits anew, as the last, with its old deadline.

A waiter that needs a key which is locked for a transaction takes a place in the locks' queues first,
keeps its place here meanwhile, and is run when it has all of them.

A worker's waiter (envelope.pxd, claim messages) is not run: its keys are locked for it, and the worker
is told. Nobody after it in a queue has his turn before it has let them go; nor while it is paused, as
it waits for all its keys in order, and takes what is there first. XREAD takes nothing, so it is
only told; and XREADGROUP has a turn only when there is something that its group has not read.

If its worker has delegated it (delegates.pxd), such a waiter is usually run here after all.

What a transaction notes is kept (`mark`, `take_notes`) until it lets its locks go.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport RunHeader
from shards.execution.state.blocking cimport (
    Blocking, BlockingTable, KeyQueue, Waiter, blocking_is_due,
)
from shards.execution.state.locks cimport Locks, Ticket
from shards.execution.call.runner cimport Call, Runner
from shards.execution.state.waiting cimport Transaction
from shards.execution.state.withheld cimport Withheld

cdef class Answerer:            # sends to workers: shards/execution/batch/answers
    # The reply of a worker's waiter, which may be empty; `ran`: bits of runner.Ran.
    cdef int answer(self, uint32_t link, const RunHeader *run, const Buffer *reply, int ran) except -1
    # Tell a worker that the turn of its waiter `id` has come; with a reply, that it has been served.
    cdef int claim(self, uint32_t link, uint64_t id, bytes reply) except -1

cdef class Serving:
    cdef readonly Blocking blocking
    cdef BlockingTable *table           # the same
    cdef Runner runner
    cdef Answerer answerer
    cdef Locks locks
    cdef dict transactions              # id -> Transaction whose locks were granted
    cdef readonly Withheld withheld     # their messages
    cdef Call call                      # of the waiter that runs
    cdef Buffer reply
    cdef bint serves
    cdef Ticket ending
    cdef dict tickets                   # owner -> Ticket of a waiter that waits for locks
    cdef public object accounts         # sessions.accounts.Accounts, whose users may lose rights meanwhile
    cdef public object on_deadline      # called when there is an earlier deadline than before; or None
    cdef public object on_answered      # called when a client at the port was answered; or None
    cdef int64_t announced_ms           # the deadline that on_deadline was called for; 0: none
    cdef list answered                  # sessions at the port that were, and go on
    cdef readonly object delegates      # shards/execution/call/delegates
    cdef readonly dict claim_waits      # see shards/commands/stream_claims.py

    # The command of `call` waits; `link` and `run` are a worker's, or LINK_PORT and the session's.
    cdef int block(self, const Call *call, const RunHeader *run, uint32_t link) except -1
    # `ending`: a ticket about to be released, which no waiter has to wait for; or None.
    cdef int serve(self, Ticket ending) except -1
    # Whether others of this queue have to wait.
    cdef int _serve_queue(self, KeyQueue *queue, const Waiter *skipped) except -1
    cdef bint _claim(self, Waiter *waiter) except -1
    cdef int _serve_rest(self, Transaction claim) except -1
    cdef bint _may_run(self, const KeyQueue *queue, const Waiter *waiter) noexcept
    cdef bint _try(self, Waiter *waiter) except -1
    cdef bint _refuse(self, const Call *call) except -1
    cdef int _run(self, Waiter *waiter) except -1
    cdef int _withdraw(self, Waiter *waiter) except -1
    cdef int32_t _target_in(self, bytes slots, Waiter *waiter) except -2
    cdef int _leave(self, Waiter *waiter) except -1
    cdef int _fail(self, Waiter *waiter, bytes error, int ran) except -1
    cdef int _answer(self, Waiter *waiter, int ran) except -1
    cdef int _end(self, Waiter *waiter, uint8_t why, bint named) except -1
    # Whether it was waiting, in the run `sequence` (in any, if its client has gone). why: envelope.CancelAction.
    cdef bint unblock(self, uint32_t link, uint32_t client, uint32_t sequence, uint8_t why) except -1
    cdef int take_turn(self, uint64_t id, bint ends) except -1
    cdef list take_notes(self)
    cdef int end_transaction(self, Transaction transaction) except -1


cdef inline bint has_notes(Serving serving) noexcept:
    """Whether `serve` or `take_notes` is due."""
    return blocking_is_due(serving.table)
