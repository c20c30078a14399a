"""One order for the requests of all workers, kept in shared memory.

The messages that a worker flushes together form a *round*. Each round takes a *position* from a
shared counter, and every shard admits its rounds by position (shards/execution/batch/inbox).

    worker:  begin, add (for each shard), seal, number, then for each shard: send, mark_sent
    shard:   look

Nothing here blocks. If a worker stops in the middle of a round, a shard numbers the round for it
and reads the message from the copy in the worker's outbox. A shard depends on the worker only for a
message that is too large for the copy or has loans, for which `add` is given no bytes, or that is
still queued behind a full socket.

Each shard has a row with every worker's last position for it, so it reads only the outboxes that
concern it. The same mapping holds the counters that order pub/sub messages
(sessions/push/ordering).
"""

from libc.stdint cimport int64_t, uint32_t

from actors.ipc.hold_board cimport HoldTable
from actors.ipc.page cimport SHARDS_MAX, WORKERS_MAX, atomic_load

cdef enum:
    COPY_BYTES_MAX = 224 << 10  # of one round, for all shards together

cdef enum Finding:              # what a worker has for a shard between two positions
    NOTHING = 0
    ON_THE_LINK = 1             # one or more messages that only the link can deliver
    IN_THE_OUTBOX = 2           # exactly one message, which `fetch` can copy

cdef struct Address:            # of one shard, in an outbox
    int64_t sent                # position of the last round that was handed to the link
    int64_t serial              # of the last round that was addressed to the shard
    uint32_t epoch              # the shard's
    uint32_t offset             # of the message in `copy`
    uint32_t length             # 0: it was not copied

cdef struct Outbox:             # of one worker
    int64_t state               # 0: being written; -serial: complete; else the round's position
    int64_t serial              # counts rounds, across restarts too
    int64_t span                # positions that the round takes
    int64_t epoch               # the worker's; 0: it has never started
    size_t used                 # of `copy`
    int64_t worker              # its index
    char padding[16]            # outboxes and addresses begin at cache lines
    Address addresses[SHARDS_MAX]
    char copy[COPY_BYTES_MAX]

cdef struct Progress:           # of one shard; a cache line
    int64_t admitted            # it has admitted all its rounds up to this position
    int64_t epoch               # 0: it has never started
    int64_t overtakable         # its last round with such a run (RunHeader); written by workers
    int64_t unnumbered          # rounds with such a run that `overtakable` does not cover yet
    char padding[32]

cdef struct Counters:           # at the start of the mapping
    int64_t latest              # the last position taken
    int64_t ordered             # see `Rounds.ordered`
    int64_t overtaken_shards    # no shard from this index on has ever had an overtakable run

cdef class Rounds:
    cdef char *base             # owned mapping
    cdef size_t size
    cdef Counters *counters
    cdef int64_t *joins         # changes whenever a worker starts
    cdef char *joined           # by worker
    cdef Progress *progress     # by shard
    cdef int64_t *addressed     # [shard][worker]: the last position; INT64_MAX until it is sent
    cdef int64_t *announcements  # [receiver][shard]; receivers are workers, then shards' ports
    cdef Outbox *outboxes       # by worker

    cpdef int64_t latest(self) noexcept
    cpdef int64_t ordered(self) except -1
    # The position, at most `limit`, up to which a shard has admitted all its rounds.
    cdef int64_t _admitted_by(self, int shard, list workers, int64_t limit) except -1
    # A position of its own, for a write that belongs to no round.
    cdef int64_t take(self) noexcept nogil
    cdef int64_t version(self) noexcept nogil
    cdef int64_t *announcements_for(self, int receiver) except NULL
    cdef Outbox *join(self, int worker, uint32_t epoch) except NULL
    cdef void begin(self, Outbox *outbox) noexcept nogil
    cdef void add(self, Outbox *outbox, int shard, uint32_t epoch, const char *data,
                  size_t n) noexcept nogil
    cdef void seal(self, Outbox *outbox, uint32_t span) noexcept nogil
    cdef int64_t number(self, Outbox *outbox) noexcept nogil
    # For a message with an overtakable run: the first before `seal`, the second after `number`.
    cdef void expect_overtakable(self, int shard) noexcept nogil
    cdef void place_overtakable(self, int shard, int64_t position) noexcept nogil
    cdef void mark_sent(self, Outbox *outbox, int shard, int64_t position) noexcept nogil
    # The link to this shard was closed, and what it held is lost.
    cdef void forget(self, Outbox *outbox, int shard) noexcept nogil
    # This shard has died, so what it had parked will never run.
    cdef void end_gap(self, int shard, uint32_t epoch) noexcept nogil
    cdef void mark_admitted(self, int shard, int64_t position) noexcept nogil
    # Both bounds are exclusive. `position` is set for IN_THE_OUTBOX.
    cdef Finding look(self, Outbox *outbox, int shard, uint32_t epoch, int64_t after,
                      int64_t before, int64_t *position) noexcept nogil
    # None if the worker has moved on meanwhile.
    cdef bytes fetch(self, Outbox *outbox, int shard, int64_t position)


cdef inline int64_t *addressed_at(Rounds rounds, int shard, int64_t worker) noexcept nogil:
    return rounds.addressed + <size_t>shard * <size_t>WORKERS_MAX + worker


cdef inline bint may_have_round(Rounds rounds, int shard, int worker, int64_t after) noexcept nogil:
    """False: the worker's next round for this shard will follow every position taken so far."""
    return atomic_load(addressed_at(rounds, shard, worker)) > after


cdef inline HoldTable *hold_table(Rounds rounds, int shard) noexcept:
    """The tables follow the outboxes."""
    return <HoldTable *>(rounds.outboxes + <size_t>WORKERS_MAX) + shard
