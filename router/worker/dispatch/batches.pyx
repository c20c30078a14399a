"""The messages to shards, under construction; see batches.pxd."""

from protocol.errors import BUSY, LOADING

from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from actors.ipc.loans cimport Loan, loans_add, loans_release
from actors.ipc.mailbox cimport release_memory
from actors.ipc.page cimport (
    PROCESS_SCRIPT, SCRIPT_RUNS, SHARDS_MAX, atomic_load, page_shard, page_worker, page_workers,
)
from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.counters cimport COUNTER_START
from protocol.envelope cimport (
    RUN_INTERNAL, RUN_TRANSACTION, CommandHeader, RequestHeader, RunHeader, TransactionHeader, run_head, run_size,
)
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport Knob, knob, observed
from protocol.resp cimport SCAN_COMMAND, Limits, Progress, scan
from protocol.slots cimport SLOTS
from protocol.table cimport NativeTable
from router.worker.dispatch.shard_set cimport shard_add
from sessions.buffers.queue cimport split_command
from sessions.core.dispatcher cimport Dispatcher
from sessions.core.session cimport ATTENTION_MULTI, STATE_SHARD_FULL, Session

cdef Knob SHARD_BYTES_IN_FLIGHT_MAX = knob("shard-in-flight-bytes", 64 << 20, lowest=300)

cdef bytes BUSY_SCRIPT = BUSY % b"SCRIPT"
cdef bytes BUSY_FUNCTION = BUSY % b"FUNCTION"


cdef bytes busy_with(const int64_t *figures):
    """The error for who needs a process whose script runs for too long; None: it has none."""
    cdef int64_t state = atomic_load(figures + <int>PROCESS_SCRIPT)
    if state == 0:
        return None
    return BUSY_SCRIPT if state & SCRIPT_RUNS else BUSY_FUNCTION


cdef class Batches(Dispatcher):
    """A dispatcher's shards. There is room for all that there may be from the start on."""

    def __cinit__(self, NativeTable table, int shard_count):
        self.shard_count = shard_count
        self.shards = <ShardState *>calloc(SHARDS_MAX, sizeof(ShardState))
        if self.shards == NULL:
            raise MemoryError
        self.shard_bytes_max = SHARD_BYTES_IN_FLIGHT_MAX.value
        self.shards[0].has_slots = True     # all of them, until `set_slots`
        self.full = []
        self.order = COUNTER_START

    def __dealloc__(self):
        cdef int32_t i
        if self.shards != NULL:
            for i in range(<int32_t>SHARDS_MAX):
                loans_release(&self.shards[i].loans)
                buffer_free(&self.shards[i].batch)
        free(self.shards)

    def set_slots(self, ranges):
        """Install a slot map: `ranges` of (first, last, shard)."""
        cdef int slot
        cdef bint changed = False
        for slot in range(SLOTS):
            self.shards[self.owner[slot]].has_slots = False
        for first, last, shard in ranges:
            for slot in range(first, last + 1):
                changed |= self.owner[slot] != <uint16_t>shard
                self.owner[slot] = shard
        for slot in range(SLOTS):
            self.shards[self.owner[slot]].has_slots = True
        if changed:
            self.recheck_queues()

    cdef void recheck_queues(self) noexcept:
        cdef Session session
        for session in self.sessions:
            if session is not None and session.attention & ATTENTION_MULTI:
                session.waiting.rechecks = True

    def shard_of(self, int slot):
        return self.owner[slot]

    def is_up(self, int shard):
        return bool(self.shards[shard].up)

    cdef bytes busy(self, int32_t shard):
        if likely(not some_are_busy(self)):
            return None
        return busy_with(page_shard(self.page, shard))

    cdef bytes own_absence(self, int32_t shard):
        if unlikely(not self.shards[shard].up or self.shards[shard].stuck):
            return LOADING
        return self.busy(shard)

    cdef bytes absence(self, int32_t shard):
        cdef bytes absence = self.own_absence(shard)
        if absence is not None or likely(not some_are_busy(self)):
            return absence
        for worker in range(page_workers(self.page)):
            absence = busy_with(page_worker(self.page, worker))
            if absence is not None:
                break
        return absence

    def absence_of(self, shards):
        """The error for a transaction over these shards, or None. O(shards)"""
        for shard in shards:
            absence = self.absence(shard)
            if absence is not None:
                return absence
        return None

    def outage(self):
        error = self.absence_of([at for at in range(self.shard_count) if self.shards[at].has_slots])
        if error == LOADING and self.host.settings.get("shard-loss-policy") == "continue":
            return None
        return error

    def some_busy(self):
        """The error for a command that needs all shards while one runs a script for too long, else None."""
        return next(filter(None, [self.busy(i) for i in range(self.shard_count)]), None)

    def set_stuck(self, shards):
        """These shards do not turn, and all others do."""
        cdef int32_t i
        for i in range(<int32_t>SHARDS_MAX):
            self.shards[i].stuck = i in shards

    cdef int append(self, int32_t shard, const RunHeader *run, const TransactionHeader *label,
                    const CommandHeader *headers, const char *raw) except -1:
        cdef ShardState *state = &self.shards[shard]
        cdef size_t size = run_size(run)
        cdef char *place
        if state.batch.used == 0:
            memset(buffer_reserve(&state.batch, sizeof(RequestHeader)), 0, sizeof(RequestHeader))
            state.batch.used = sizeof(RequestHeader)
            state.first = self.order
            shard_add(&self.filled, shard)
        place = buffer_reserve(&state.batch, size)
        memcpy(place, run, sizeof(RunHeader))
        (<RunHeader *>place).order = self.order
        self.order += 1
        self.coupled |= run.flags & RUN_INTERNAL != 0
        if unlikely(run.flags & RUN_TRANSACTION):
            memcpy(place + sizeof(RunHeader), label, sizeof(TransactionHeader))
        place += run_head(run)
        if likely(run.commands):
            memcpy(place, headers, run.commands * sizeof(CommandHeader))
        if run.bytes:
            memcpy(place + run.commands * sizeof(CommandHeader), raw, run.bytes)
        state.batch.used += size
        self.batched_bytes += size
        self.last_run_size = size
        state.runs += 1
        state.commands += run.commands
        state.bytes_in_flight += run.bytes
        return 0

    cdef void lend(self, int32_t shard, const char *raw, size_t size, char *memory) noexcept:
        cdef ShardState *state = &self.shards[shard]
        buffer_reserve(&state.batch, size)[size - 1] = raw[size - 1]    # no message ends in a gap
        (<RunHeader *>(state.batch.data + state.batch.used - self.last_run_size)).bytes = size
        loans_add(
            &state.loans, Loan(state.batch.used, <char *>raw, size - 1, release_memory, memory))
        state.batch.used += size
        self.batched_bytes += size
        self.last_run_size += size
        state.bytes_in_flight += size

    cdef uint64_t journal_last_run(self, int32_t shard) noexcept:
        cdef const Buffer *batch = &self.shards[shard].batch
        return self.journal.add(shard, batch.data + batch.used - self.last_run_size, self.last_run_size)

    cdef int record(self, Session session, uint16_t id, const char *raw, const char *reply,
                    size_t n, uint64_t nanoseconds) except -1:
        self.counts.count_call(id, nanoseconds)
        if unlikely(reply[0] == c"-"):
            self.counts.count_failure(id, reply[1:n - 2])
        if unlikely(<int64_t>(nanoseconds // 1000) >= self.slow_us):
            self.note_slow(session, id, split_command(raw), nanoseconds // 1000)
        return 0

    cdef bint scan_command(self, const Limits *limits, const char *raw, size_t n) noexcept:
        cdef Progress progress
        memset(&progress, 0, sizeof(progress))
        return raw[0] == c"*" and scan(&self.scan, &progress, limits, raw, n) == SCAN_COMMAND

    cdef bint hold_back(self, Session session, int32_t shard) except -1:
        if likely(not observed(self.shards[shard].bytes_in_flight > shard_window(self),
                               SHARD_BYTES_IN_FLIGHT_MAX)):
            return False
        if session.pinned < 0:      # an internal session may hold what the clients wait for
            session.state |= STATE_SHARD_FULL
            self.full.append((session, shard))
        return True
