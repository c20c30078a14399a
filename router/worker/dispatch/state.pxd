"""The state that the parts of the dispatcher share, and appending runs to batches."""

from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport malloc
from libc.string cimport memcpy, memset

from actors.ipc.rounds cimport Outbox, Rounds
from protocol.buffer cimport Buffer, buffer_reserve
from protocol.envelope cimport CommandHeader
from protocol.native cimport out_of_memory
from router.worker.dispatch.batches cimport Batches
from router.worker.dispatch.coordinator cimport Coordinator
from sessions.buffers.queue cimport CommandQueue
from sessions.core.session cimport Session

cdef enum:
    RUN_COMMANDS_MAX = 1024

cdef class WorkerState(Batches):
    cdef readonly Coordinator coordinator   # of transactions
    # routing
    cdef CommandHeader *headers         # of the open run, and one for the next command
    cdef uint32_t run_count             # commands in the open run
    cdef int32_t run_shard              # -1: no run is open
    cdef const char *run_start          # in the session's input
    cdef const char *run_end
    cdef bint run_writes
    cdef bint run_only_reads
    cdef bint has_gaps                  # some shard had one at the last round: see stream_order.pxd
    cdef int32_t publish_id
    cdef readonly uint64_t unreachable  # commands refused because their shard was not up
    # MULTI
    cdef readonly set unwatches         # (client id, shard) of each UNWATCH yet to be sent
    cdef dict last_watches              # slot -> sequence of its client's last WATCH
    # rerouting
    cdef dict scripts                   # slot -> (command id, raw or queue) that may be returned
    cdef dict script_backoff            # slot -> how many more of its scripts are not pipelined
    cdef uint8_t script_generation      # the last one given out: envelope.RunHeader.round
    # move_guard
    cdef dict linked                    # slot -> the key slots that its blocking command links
    # cancellation
    cdef dict cancels                   # shard -> unsent (slot, envelope.CancelAction, sequence)
    cdef dict unblocking                # slot -> futures of its pending CLIENT UNBLOCKs
    # busy_reads
    cdef dict abandoned                 # session -> {sequence: (shard, bytes in flight)}
    cdef set lingering                  # closed sessions that keep their slot for those replies
    # flushing
    cdef list links                     # Link or None, by shard
    cdef list bulk_links
    cdef Rounds sequencer
    cdef Outbox *outbox                 # this worker's, in `sequencer`
    cdef object on_flush                # called first, and may append runs; or None
    cdef bint is_urgent                 # the next flush delays no batch
    cdef uint32_t last_client           # slot of the session that submitted last
    cdef public size_t batch_bytes_kept_max     # 0: no batch is delayed (simulation)
    cdef public object clock            # nanoseconds (tests); None: the machine's
    # receiving
    cdef public size_t lent_bytes_max       # a larger command takes the bulk link
    cdef public uint64_t read_bytes_min     # replies are acknowledged after so many bytes
    cdef Buffer executed                # by slot of an internal session: its runs' nanoseconds
    cdef dict slow_commands             # the same slot -> part_times.slow_commands of its last run
    cdef dict blocks                    # (shard, bulk number) -> address of the Block awaiting it
    cdef dict early_bulks               # (shard, bulk number) -> bulk that preceded its reply chunk

    cdef int _append_run(self, Session session, int32_t shard, uint32_t count,
                         const CommandHeader *headers, const char *raw, size_t size, char *memory,
                         uint16_t flags, bint writes) except -1
    cdef int _append_queue(self, Session session, int32_t shard, CommandQueue queue, uint16_t flags,
                           uint32_t replies) except -1
    cdef void _couple(self, Session session, int32_t shard) noexcept
    cdef dict parts_of(self, bytes headers, bytes raw)

# Copy the open run into its shard's batch. `is_inner`: another single-shard command follows.
cdef int close_run(WorkerState worker, Session session, bint is_inner) except -1

cdef inline uint64_t *executed_of(WorkerState worker, uint32_t slot) noexcept:
    cdef size_t missing, size = (<size_t>slot + 1) * sizeof(uint64_t)
    if worker.executed.used < size:
        missing = size - worker.executed.used
        memset(buffer_reserve(&worker.executed, missing), 0, missing)
        worker.executed.used = size
    return <uint64_t *>worker.executed.data + slot

cdef inline char *duplicate(const char *data, size_t n) noexcept:
    cdef char *copy = <char *>malloc(n or 1)
    if copy == NULL:
        out_of_memory(n)
    return <char *>memcpy(copy, data, n)
