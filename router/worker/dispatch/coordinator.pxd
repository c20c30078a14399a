"""Transactions whose parts are known beforehand, driven without an object or a task for each of them.

    MGET, EXISTS, TOUCH     LOCKS with the part    -> answer, RELEASE; or see 4
    MSET, DEL, UNLINK       LOCKS, PREPARE         -> all granted: COMMIT -> answer, RELEASE
    EXEC                    as one or the other, by whether anything in it writes; each command in its shard
    any of these            the whole part AT ONCE -> answer; see 5

`begin` cuts a command up by its keys' shards, and asks all of these for the keys that their parts name. What
has a part of more than `part_bytes_max`, or is wrong, is left to the host (router/worker/commands/multi_shard), which does the
same. All smaller parts go by the main link: by the bulk link, requests for locks would come late.

Contract
1. A transaction's reply has its place in its client's ring from the moment it began, so later commands need
   not wait for it: what they ask for comes after its locks, on the same links.
2. Likewise it need not wait for its client's earlier runs: even parked, they are queued on their keys.
   Messages have no keys, so an EXEC that publishes does wait.
3. All its lock requests leave in one round, and all shards admit rounds in the same order. It can therefore
   wait in all shards at once without deadlock (docs/decisions/one-order-for-all-shards.md).
4. `orders_all`: every command has a position in the global order, as there are no shard ports. Commands that share
   a key execute by position, so reads need no locks.
5. Nor do writes then, each shard executing its part whole, while there is neither an AOF nor replication: these
   can't tell what was built upon a part that another shard lacks. The parts are in the journal until all are
   answered. Should this process die, the shards get the missing ones from there (router/control/supervisor/fence).
6. A shard that dies before the first COMMIT has left: LOADING to the client, the others let go. After it: the
   others commit, as they hold their parts, and the client is left without a reply, as by a redis-server that
   died. The dead one's part is kept until it serves again: if its log lacks it, it runs it then.
7. At most `open_max` are open; more clients wait in front of their commands. So is `reply_bytes_max` kept,
   which bounds what shards may answer to all that ask for values (MGET, EXEC): by what replies were like lately.
8. Who waits for a shard that runs a script for too long, or is stuck, is told so at the next look (`give_up`), and
   all other shards let go of its locks, unless it may have been executed in one already.
9. Each transaction has a slot among the clients of this process that no session has. Its runs number their
   hops, so an answer that can't be right is found out.
10. An EXEC with watches always takes locks, on the watched keys too; a shard that only watches gets an empty
    part. A shard answers -1 instead of its clock if a watched key has changed. COMMIT ends the watches.
11. EXECs that queue for the same keys would each hold them for two round trips. The host batches these.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.envelope cimport CommandHeader, PartHeader
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.output cimport Output
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport Session

cdef enum:
    COORDINATED = -2            # the shard of a ring's place whose reply a coordinator makes

cdef enum Policy:               # how the replies of the parts become one
    POLICY_NONE = 0             # not a command that is cut up here
    POLICY_INTERLEAVE = 1       # arrays: each element at its key's place
    POLICY_SUM = 2
    POLICY_SUCCEEDED = 3        # the first one, as they are alike
    POLICY_IN_ORDER = 4         # EXEC: an array of all, in the order of the commands

cdef enum Phase:
    PHASE_FREE = 0
    PHASE_READING = 1           # without locks
    PHASE_LOCKING = 2
    PHASE_COMMITTING = 3
    PHASE_ENDING = 4            # answered; RELEASE is under way
    PHASE_RUNNING = 5           # the parts run at once

cdef enum Hop:                  # in a run's sequence: the lowest bits
    HOP_LOCK = 0
    HOP_COMMIT = 1
    HOP_RELEASE = 2
    HOP_ONLY = 3                # of READING and RUNNING
    HOP_BITS = 2

cdef enum:
    OWNERS_INSIDE = 16          # of a transaction with more keys the owners are elsewhere

cdef struct Participant:
    int32_t shard
    uint32_t items              # keys, or commands, of its part
    uint32_t commands           # of its part, whose headers begin at `first` in the transaction's
    uint32_t first
    uint32_t bytes              # of its part, from `part_at` on in the transaction's `parts`
    size_t part_at
    uint64_t noted_at           # in the journal
    uint8_t asked               # a hop but RELEASE is unanswered
    uint8_t done                # its last part has come, but not yet a block of it
    uint8_t granted
    uint8_t refused
    uint8_t lost                # its shard has died
    uint8_t watches             # the client watches keys in its shard
    uint32_t releases           # unanswered
    uint32_t blocks             # of the reply that have still to come by the bulk link
    size_t begin                # where what the commands answered begins in `reply`
    size_t cursor
    Output reply                # of the hop that is under way

cdef struct Transaction:        # its participants are after it, in the same memory
    uint64_t id
    uint64_t number
    int64_t time_ms
    int64_t started_ns
    uint32_t slot               # its own among the clients
    uint32_t serial             # of its use of this memory, and of its rounds: in each run's sequence
    uint8_t phase
    uint8_t policy
    uint8_t writes
    uint8_t lost                # a shard has died whose answer was needed
    uint8_t watch_failed        # a watched key has changed: nothing runs
    uint8_t given_up            # its client has been answered, and shards may have yet to answer
    uint16_t command
    uint16_t flags              # RunFlag of the client's runs
    uint16_t database
    uint8_t resp
    uint64_t client_id
    uint8_t noted               # its parts are in the journal
    uint8_t tracks              # the keys that it reads are remembered for the client
    uint32_t user
    uint32_t client             # the session's slot
    uint32_t sequence           # its place in the session's ring
    uint32_t unanswered         # participants that are `asked`
    uint32_t releases           # unanswered, of all participants
    uint32_t shards             # places in `participants`
    uint32_t count              # of participants
    uint32_t items              # keys, or commands, of all parts
    uint32_t items_size
    Participant *participants   # as many as there are shards; in the order of shards
    uint16_t *owners            # by key or command, its participant: `few`, or owned
    uint16_t few[OWNERS_INSIDE]
    Buffer headers              # CommandHeaders of all parts
    Buffer parts
    Transaction *next           # free one

cdef struct SlotUse:            # contention between EXECs on one hash slot
    const Transaction *last     # the last EXEC that locked a key of the slot, if it still has this id; or NULL
    uint64_t id
    uint64_t hot_until          # EXECs on the slot are batched until `execs` reaches this

cdef class Coordinator:
    cdef SlotUse *slot_uses             # owned, by hash slot
    cdef uint64_t execs                 # that were checked for contention
    cdef public bint orders_events      # writes go to the host, which keeps keyspace events in order
    cdef public uint64_t commands       # cross-shard ones, for INFO; the host adds its own
    cdef public uint32_t unbatched      # so many more EXECs stay here even if they are contended
    cdef Batches batches
    cdef uint8_t *policies              # owned, by command id
    cdef Transaction **all              # owned, `made` of them
    cdef Transaction **by_slot          # owned, borrowed pointers; NULL where the slot is a session's
    cdef uint32_t by_slot_size
    cdef readonly uint32_t made
    cdef readonly uint32_t open         # begun and not ended
    cdef uint32_t asking                # those of them that ask for values
    cdef uint32_t open_peak             # since `trim` was called
    cdef Transaction *free
    cdef public uint32_t open_max
    cdef public uint32_t part_bytes_max
    cdef public uint64_t reply_bytes_max
    cdef uint64_t reply_bytes           # what values that are asked for may be expected to take
    cdef object waiting                 # deque of sessions that may not begin one
    cdef public bint orders_all         # see 4
    cdef public bint logged             # shards write logs
    cdef public bint replicated         # the server is a primary with replicas, or a replica
    cdef public object debts            # actors.debts.Debts; None: dead shards have no logs
    cdef public object clock            # the time in ms; None: the machine's
    cdef public uint64_t incarnation    # actors.boot.coordinator
    cdef int64_t ended_ns               # when the last one was answered
    cdef readonly uint64_t begun        # transactions of this incarnation, whoever drives them
    cdef readonly uint64_t numbered     # numbers given out
    cdef int32_t *by_shard              # scratch: participant by shard
    cdef bytes absence                  # why a shard of the last one that was cut up can't take part
    cdef CommandHeader commit_header
    cdef CommandHeader release_header

    # Take a command whose keys are of several shards: TAKEN, HOLD if it is the host's, or WAIT.
    cdef int begin(self, Session session, const CommandSpec *spec, const char *raw) except -1
    # The same for what is queued, of which each command has keys, all in one shard.
    cdef int begin_exec(self, Session session, CommandQueue queue, uint16_t id) except -1
    # A part has come for a slot that no session has.
    cdef int take(self, int32_t shard, const PartHeader *part, const char *data) except -1
    # The parts from here to `end` come next: have what they are about at hand.
    cdef void look_ahead(self, const char *parts, const char *end) noexcept
    # It has announced a block: where that goes. The block is here.
    cdef Output *expect_block(self, uint32_t slot, int32_t shard) noexcept
    cdef int take_block(self, uint32_t slot, int32_t shard) except -1
    cdef int shard_down(self, int32_t shard) except -1
    # Let clients go on that wait to begin one; whether there were any.
    cdef bint wake(self) except -1

    # Whether a write may be built upon before every shard has executed its part: see 5.
    cdef bint is_volatile(self) noexcept
    cdef uint64_t _next_id(self) noexcept
    cdef uint64_t _next_number(self, uint32_t participants) noexcept
    cdef bint _may_begin(self, uint8_t policy) noexcept
    cdef void _note_reply(self, uint64_t size) noexcept
    cdef Transaction *_new(self) except NULL
    cdef void _widen(self, Transaction *transaction) noexcept
    cdef void _free_participants(self, Transaction *transaction) noexcept
    cdef void _give_back(self, Transaction *transaction) noexcept
    cdef size_t _trim(self, Transaction *transaction) noexcept
    cdef int _begin(self, Session session, Transaction *transaction, uint32_t bytes) except -1
    cdef bint _may_begin_for(self, Session session, uint8_t policy, bint publishes)
    cdef void _make_room(self, Transaction *transaction, uint32_t items) noexcept
    cdef int _take_part(self, Transaction *transaction) noexcept
    cdef void _forget_shards(self, const Transaction *transaction) noexcept
    cdef int _cut_queue(self, Transaction *transaction, CommandQueue queue, dict watched) except -1
    cdef bint _is_contended(self, const Transaction *transaction, Session session) noexcept
    cdef int _end_watches(self, Transaction *transaction, Session session) except -1
    cdef int _answer_absence(self, Transaction *transaction, Output *output, bytes message) except -1
    cdef int _give_up(self, Transaction *transaction, bytes absence) except -1
    cdef void _forget_replies(self, Transaction *transaction) noexcept
    cdef int _answer_exec(self, Transaction *transaction, Output *output) except -1
    cdef int _count_commands(self, Session session, Transaction *transaction, uint64_t elapsed) except -1
    cdef int _refuse(self, Session session, const CommandSpec *spec) except -1
    cdef int _wait_for_room(self, Session session, Transaction *transaction) except -1
    cdef int _cut(self, Transaction *transaction, const CommandSpec *spec, const char *raw) except -1
    cdef int _choose_phase(self, Transaction *transaction) noexcept
    cdef int64_t _now_ms(self) except -1
    cdef int _send(self, Transaction *transaction, Participant *participant, int hop) except -1
    cdef int _ask(self, Transaction *transaction) except -1
    cdef int _release(self, Transaction *transaction, Participant *participant) except -1
    cdef Participant *_participant(self, Transaction *transaction, int32_t shard) noexcept
    cdef int _hop_ended(self, Transaction *transaction, Participant *participant, const char *data) except -1
    cdef int _advance(self, Transaction *transaction) except -1
    cdef int _locks_answered(self, Transaction *transaction) except -1
    cdef int _end(self, Transaction *transaction) except -1
    cdef int _end_if_done(self, Transaction *transaction) except -1
    cdef int _check_reply(self, const Transaction *transaction, Participant *participant,
                          const char *data) except -1
    cdef int _answer(self, Transaction *transaction, Output *output) except -1
    cdef int _interleave(self, Transaction *transaction, Output *output) except -1
    cdef list _arguments(self, Transaction *transaction)
