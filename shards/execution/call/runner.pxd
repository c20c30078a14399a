"""`run_one`: the only thing that runs a command in a shard.

Whoever has a command fills in a Call and says where the reply goes: the executor for runs from
workers, the dispatcher of the shard's port, and commands that run others in turn (`run_arguments`).

    guards       what may refuse it, one bit each in `guards`; none is set: one branch
                 own slots: a key of a slot that is not this shard's, and not lent to it
                 tracking: refuses nothing, but has to know whose commands run
                 pause: refuses nothing either, but what reads must not remove what has expired
                 memory: no room for more, and it may need some (memory_limit.pxd)
                 survey: refuses nothing; a few commands after each cron, while somebody asks for them
    handler      the command's only one, native or Python
    figures      calls, time, errors, slow log; not for CALL_INTERNAL

Contract
1. The caller has set `store.now_ms` (`start_batch`, `move_to`), `begun` (the ticks at which the command's
   time begins; each command sets it for the next one) and, in the Call, everything below.
2. A reply is appended to `out`, whole, whatever happens: an error, too, is one. `shard.blob` is the
   caller's when RAN_BLOB is among the bits returned; the reply lacks its payload and the last CR LF.
3. Commands that run others do so from their Python handler; `args`, `reply` and `call` of the outer
   one stay as they are.
"""

from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from actors.ipc.timeline cimport Timeline
from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.envelope cimport CommandHeader, RunHeader
from protocol.histogram cimport Histograms
from protocol.native cimport fatal, unlikely
from protocol.reply cimport Reply
from protocol.table cimport NativeTable
from shards.execution.state.tracking cimport Tracking
from shards.execution.state.last_use cimport LastUse
from shards.execution.state.memory_limit cimport MemoryLimit
from shards.inspect.survey cimport Survey
from shards.keyspace.keyspace cimport Key, Keyspace, Store, store_hash
from shards.lane.context cimport Context
from shards.lane.handler cimport Arg, Argv, NativeLane, Shard, native_handler

cdef enum:
    SCRATCH_KEEP_BYTES = 64 << 10       # a larger argument array is freed when possible

cdef enum CallFlag:             # beside envelope.RunFlag
    CALL_PORT = 1 << 15         # by the shard's own port

cdef enum Guard:                # bits of Runner.guards: what looks at each command first
    GUARD_SLOTS = 1             # not all slots are ours
    GUARD_MEMORY = 2            # there is a maxmemory
    GUARD_TRACKING = 4          # somebody wants to know who changes keys, and maybe what is read
    GUARD_PAUSED = 8            # clients are: as in Redis, an expired key that is only read stays, unseen
    GUARD_SAMPLED = 16          # a survey wants to know the next keys
    GUARD_LAST_USE = 1 << 7     # scripts take undeclared keys late, and must know who has used them
    GUARD_CLUSTER = 1 << 8      # the server is a cluster node: `gate` may redirect a command

cdef enum Ran:                  # bits of what run_one returns
    RAN_BLOB = 1                # `shard.blob` is the rest of the reply
    RAN_SLOW = 2                # it is in the slow log
    RAN_BLOCKED = 4             # nothing was replied: it waits as `shard.block` and `waiting` say
    RAN_UNBLOCKED = 8           # of a waiter: CLIENT UNBLOCK has ended it
    RAN_ELSEWHERE = 16          # nothing has happened: its worker has to run it

cdef struct Call:
    Argv argv                   # with the first key; key.length and key.data say nothing unless `keyed`
    uint16_t id                 # in the command table
    uint16_t flags              # envelope.RunFlag, CallFlag
    bint keyed                  # it has a first key, which `argv.key` is
    uint8_t resp                # 2 or 3
    uint8_t cluster             # envelope.ClusterFlag
    uint32_t database           # logical
    uint32_t user               # of the ACL; 0: the default user
    uint64_t client_id          # CLIENT ID
    uint64_t transaction        # the number; 0: none
    bint may_block              # there is somebody who can wait
    uint64_t tracker            # the keys that it reads are remembered for this client; 0: no
    void *session               # sessions.session.Session at this shard's port, borrowed; NULL: a worker has it

cdef class Runner:
    cdef Shard shard
    cdef readonly NativeTable table
    cdef readonly Keyspace keyspace
    cdef readonly Context context
    cdef Tracking tracking              # None: nobody can track
    cdef uint64_t tracker               # of the outermost command
    cdef readonly object gate           # sessions.cluster.gate.Gate, with GUARD_CLUSTER
    cdef LastUse last_use               # None until `last_used` is first asked
    cdef int64_t script_position        # of the running script, if it has waited for locks; else 0
    cdef Survey survey                  # None: nobody asks for one
    cdef list waiting                   # RAN_BLOCKED: its arguments while it waits; None: as they came
    cdef native_handler *natives        # owned; per command id, a native_handler and a context_handler
    cdef Buffer args                    # for `parse_command`
    cdef Buffer ticket_args             # the same for tickets, which scripts build while they run
    cdef Buffer key_scratch
    cdef uint32_t *key_indexes          # the result of `find_keys`, in `key_scratch`
    cdef Reply reply                    # of the outermost Python handler
    cdef uint32_t depth                 # of commands that run others
    cdef readonly uint32_t user         # for whom the last Python handler was called
    cdef uint32_t guards                # of Guard
    cdef readonly MemoryLimit memory_limit
    cdef uint8_t owned[2048]            # a bit for each slot
    cdef readonly set lent              # keys of other shards, for the command that runs; None: none
    # time
    cdef readonly object clock          # None: the machine's; else now_ms() of a virtual clock
    cdef uint64_t begun                 # ticks
    cdef double ticks_per_ms
    cdef double ns_per_tick
    cdef uint64_t next_ms_ticks         # `tick` is due
    cdef Timeline timeline              # None: requests have no positions
    cdef const int64_t *admitted        # with it: the latest position that the shard has admitted
    cdef int64_t position               # whose time `store.now_ms` is
    cdef int64_t valid_until            # and that of later ones up to this; INT64_MAX: the clock runs
    cdef int64_t stopped_ms             # while it is stopped: the time of these positions,
    cdef uint64_t late_ticks            # and from when on the wall clock runs ahead of it
    cdef int64_t last_wall_ms           # the last wall time that did
    cdef bint is_current                # the wall time came from the system clock, not from a pin
    cdef int64_t request_us             # see `read_time`; 0: the running request has not asked
    cdef int64_t reported_us            # its last result
    # statistics by command id: four arrays in one allocation, which `calls` owns
    cdef uint64_t *calls
    cdef uint64_t *command_ticks
    cdef uint64_t *rejected             # refused before they ran: of no other figure but `errors`
    cdef uint64_t *failed
    cdef readonly Histograms histograms
    cdef bint latency_tracking
    cdef readonly dict errors
    cdef readonly uint64_t commands_processed
    cdef public object monitor          # sessions.slowlog.Monitor, or None
    cdef uint64_t slow_ticks            # what takes at least so long is told to the monitor
    cdef uint64_t slow_count            # entries added to its slow log

    # Run a command; bits of Ran.
    cdef int run_one(self, Call *call, Buffer *out) except -1
    cdef bint refused(self, const Call *call, Buffer *out) except -1
    # Put the argument indexes of a command's keys into `key_indexes`, and return their number.
    cdef uint32_t find_keys(self, uint16_t id, const Argv *argv) noexcept
    # Fill in `argv` and `keyed`, given the id and database. `scratch` keeps the arguments.
    cdef void load(self, Call *call, Buffer *scratch, const char *raw, size_t n) noexcept
    # `run_one`, with a large value copied into the reply instead of RAN_BLOB.
    cdef int run_inline(self, Call *call, Buffer *out) except -1
    cdef bint foreign(self, const Call *call) noexcept
    cdef bint is_foreign(self, const char *key, size_t n, uint32_t slot)
    cdef int64_t last_used(self, uint64_t hash) except -1
    cdef int note_use(self, const Call *call) except -1
    cdef int track(self, const Call *call) except -1
    cdef int refuse_foreign(self, const Call *call, Buffer *out) except -1
    cdef int run_python(self, const Call *call, Buffer *out) except -1
    cdef int count_error(self, uint16_t id, const char *message, size_t n) except -1
    cdef int note_rejected(self, uint16_t id, const Buffer *reply, size_t start) except -1
    cdef int _count_code(self, const char *message, size_t n) except -1
    cdef bint note_slow(self, const Call *call, uint64_t elapsed) except -1
    cdef int note_unblocked(self, uint16_t id, const Buffer *reply) except -1
    # How often commands have run and failed so far; and back to that.
    cdef tuple counts(self)
    cdef int take_back_counts(self, tuple counts) except -1
    cdef int truncate_slow_log(self, uint64_t slow_count) except -1
    cdef int start_batch(self) except -1
    cdef void move_to(self, int64_t position, bint pins) noexcept
    # The same while the clock is stopped, for a position up to `valid_until`. It reads no clock.
    cdef void keep_time(self, int64_t position, bint pins) noexcept
    cdef void tick(self, uint64_t now, bint pins=*) noexcept
    # Both times of the running request, as in protocol/timestamps.
    cpdef int64_t timestamp(self) noexcept
    cdef int64_t system_ms(self) except -1
    cpdef void freeze_time(self, int64_t timestamp) noexcept
    # A transaction at this position is releasing its keys, and may have read TIME.
    cdef void note_release(self, int64_t position) noexcept


cdef inline bint owns_slot(Runner runner, uint32_t slot) noexcept:
    return runner.owned[slot >> 3] >> (slot & 7) & 1


cdef inline bint is_clock_stopped(Runner runner) noexcept:
    return runner.valid_until != INT64_MAX


cdef inline int64_t lease_stamp(Runner runner) noexcept:
    """Changes whenever a cluster node must check its lease, which runs out in real time."""
    return <int64_t>runner.begun if is_clock_stopped(runner) else runner.shard.store.now_ms


cdef inline void *reserve_scratch(Buffer *scratch, size_t n) noexcept:
    if unlikely(scratch.size > SCRATCH_KEEP_BYTES and n <= SCRATCH_KEEP_BYTES):
        buffer_free(scratch)
    return buffer_reserve(scratch, n)


cdef inline void parse_command(Buffer *scratch, const char *raw, size_t n, Argv *argv) noexcept:
    """Split validated RESP into arguments, which are valid until `scratch` is used again."""
    cdef const char *p = raw + 1
    cdef uint32_t argc = 0, i
    cdef size_t length
    while p[0] != c"\r":
        argc = argc * 10 + <uint32_t>(p[0] - c"0")
        p += 1
    p += 2
    cdef Arg *args = <Arg *>reserve_scratch(scratch, argc * sizeof(Arg))
    for i in range(argc):
        p += 1
        length = <size_t>(p[0] - c"0")
        p += 1
        while p[0] != c"\r":
            length = length * 10 + <size_t>(p[0] - c"0")
            p += 1
        p += 2
        args[i].data = p
        args[i].length = length
        p += length + 2
        if unlikely(p > raw + n):
            # Our workers never send this, so nothing in the envelope can be trusted.
            fatal(b"a command in a worker's message is longer than its header says")
    argv.args = args
    argv.argc = argc
    argv.raw = raw
    argv.raw_length = n


cdef inline void load_key(Key *key, Store *store, uint32_t database, const CommandHeader *header,
                          const char *raw) noexcept:
    """Fill in a command's first key. `database` is logical."""
    key.data = raw + header.key_offset
    key.length = header.key_length
    key.slot = header.slot
    key.database = store.physical[database]
    key.hash = store_hash(store, key.data, key.length)


cdef inline void load_client(Call *call, Runner runner, const RunHeader *run,
                             uint32_t link) noexcept:
    """Fill in the fields of a Call that all commands of a run share."""
    call.database = run.database
    call.resp = run.resp
    call.cluster = run.cluster
    call.flags = run.flags
    call.user = run.user
    call.client_id = run.client_id
    call.tracker = runner.tracking.find(run.client_id, link) if unlikely(run.tracks) else 0
