"""The messages to shards, under construction; see batches.pxd."""

from protocol.errors import BUSY
from protocol.errors import LOADING as LOADING_ERROR

from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from actors.ipc.page cimport (
    PROCESS_SCRIPT, SCRIPT_RUNS, SHARDS_MAX, atomic_load, page_shard, page_worker, page_workers,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport (
    RUN_INTERNAL, RUN_TRANSACTION, CommandHeader, RequestHeader, RunHeader, TransactionHeader, run_head, run_size,
)
from protocol.native cimport likely, unlikely
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot
from protocol.table cimport NativeTable
from sessions.buffers.queue cimport CommandQueue
from sessions.core.dispatcher cimport Dispatcher
from sessions.core.session cimport ATTENTION_MULTI, STATE_SHARD_FULL, Session

cdef enum:
    SHARD_BYTES_IN_FLIGHT_MAX = 64 << 20
    COMMAND_BYTES_FIRST = 512

cdef bytes LOADING = LOADING_ERROR
cdef bytes BUSY_SCRIPT = BUSY % b"SCRIPT"
cdef bytes BUSY_FUNCTION = BUSY % b"FUNCTION"


cdef bytes busy_with(const int64_t *figures):
    """The error for who needs a process whose script runs for too long; None: it has none."""
    cdef int64_t state = atomic_load(figures + <int>PROCESS_SCRIPT)
    if state == 0:
        return None
    return BUSY_SCRIPT if state & SCRIPT_RUNS else BUSY_FUNCTION


cdef CommandQueue add_command(CommandQueue queue, Batches dispatcher, list args, int key_at):
    cdef CommandHeader header
    cdef bytes arg = args[0]
    cdef int i
    if queue is None:
        queue = CommandQueue.__new__(CommandQueue)
    cdef size_t start = queue.raw.used
    memset(&header, 0, sizeof(header))
    header.id = <uint16_t>dispatcher.table.find(arg, len(arg))
    buffer_reserve(&queue.raw, COMMAND_BYTES_FIRST)
    reply_header(&queue.raw, c"*", len(args))
    for i in range(len(args)):
        arg = args[i]
        reply_bulk(&queue.raw, arg, len(arg))
        if key_at and i == key_at:
            header.key_length = <uint32_t>len(arg)
            header.key_offset = <uint32_t>(queue.raw.used - start) - header.key_length - 2
            header.slot = <uint16_t>key_slot(arg, len(arg))
    header.length = <uint32_t>(queue.raw.used - start)
    buffer_append(&queue.headers, &header, sizeof(header))
    queue.count += 1
    return queue


cdef class Batches(Dispatcher):
    """A dispatcher's shards. There is room for all that there may be from the start on."""

    def __cinit__(self, NativeTable table, int shard_count):
        self.shard_count = shard_count
        self.shards = <ShardState *>calloc(SHARDS_MAX, sizeof(ShardState))
        if self.shards == NULL:
            raise MemoryError
        self.shard_bytes_max = SHARD_BYTES_IN_FLIGHT_MAX
        self.full = []

    def __dealloc__(self):
        cdef int32_t i
        if self.shards != NULL:
            for i in range(<int32_t>SHARDS_MAX):
                buffer_free(&self.shards[i].batch)
        free(self.shards)

    def set_slots(self, ranges):
        """Install a slot map: `ranges` of (first, last, shard)."""
        cdef int slot
        cdef bint changed = False
        for first, last, shard in ranges:
            for slot in range(first, last + 1):
                changed |= self.owner[slot] != <uint16_t>shard
                self.owner[slot] = shard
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

    def absence_of(self, shards, bint locks=True):
        """Why one of these shards can take part in nothing now: an error, or None. O(shards)

        locks: for who needs locks there.
        """
        for shard in shards:
            absence = self.absence(shard) if locks else self.own_absence(shard)
            if absence is not None:
                return absence
        return None

    def some_busy(self):
        """The error for a command that needs all shards while one runs a script for too long, else None."""
        cdef int32_t i
        if likely(not some_are_busy(self)):
            return None
        for i in range(self.shard_count):
            busy = self.busy(i)
            if busy is not None:
                return busy
        return None

    def set_stuck(self, shards):
        """These shards do not turn, and all others do."""
        cdef int32_t i
        for i in range(<int32_t>SHARDS_MAX):
            self.shards[i].stuck = i in shards

    cdef int append(self, int32_t shard, const RunHeader *run, const TransactionHeader *label,
                    const CommandHeader *headers, const char *raw) except -1:
        cdef ShardState *state = &self.shards[shard]
        cdef RequestHeader request
        cdef size_t size = run_size(run)
        cdef char *place
        if state.batch.used == 0:
            memset(&request, 0, sizeof(request))
            buffer_append(&state.batch, &request, sizeof(request))
            state.first = self.order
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
        self.last_run_size = size
        state.runs += 1
        state.commands += run.commands
        state.bytes_in_flight += run.bytes
        return 0

    cdef uint64_t journal_last_run(self, int32_t shard) noexcept:
        cdef const Buffer *batch = &self.shards[shard].batch
        return self.journal.add(shard, batch.data + batch.used - self.last_run_size, self.last_run_size)

    cdef bint hold_back(self, Session session, int32_t shard) except -1:
        if likely(self.shards[shard].bytes_in_flight <= self.shard_bytes_max):
            return False
        if session.pinned < 0:      # an internal session may hold what the clients wait for
            session.state |= STATE_SHARD_FULL
            self.full.append((session, shard))
        return True
