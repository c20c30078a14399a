"""A worker's Dispatcher: runs into batches, at most one message per shard and tick; replies back."""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from actors.ipc.mailbox cimport Link
from actors.ipc.rounds cimport Outbox, Rounds
from protocol.envelope cimport CommandHeader, PartHeader, ReplyHeader
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches, ShardState
from router.worker.dispatch.coordinator cimport Coordinator
from sessions.buffers.output cimport Output
from sessions.buffers.queue cimport CommandQueue
from sessions.buffers.ring cimport Pending
from sessions.core.session cimport Session

cdef class WorkerDispatcher(Batches):
    cdef readonly Coordinator coordinator   # of transactions
    cdef list links                     # Link or None, by shard
    cdef list bulk_links
    cdef CommandHeader *headers         # of the open run, and one for the next command
    cdef uint32_t run_count             # commands in the open run
    cdef int32_t run_shard              # -1: no run is open
    cdef const char *run_start          # in the session's input
    cdef const char *run_end
    cdef bint run_writes
    cdef object on_flush                # called first, and may append runs; or None
    cdef bint is_urgent                 # the next flush holds no batch back
    cdef Rounds sequencer
    cdef Outbox *outbox                 # this worker's, in `sequencer`
    cdef bint _keeps(self, ShardState *state) except -1
    cdef int64_t _number_round(self) noexcept
    cdef bint _send_round(self, bint urgent) except -1
    cdef bint _must_wait(self, Session session, int32_t shard) noexcept
    cdef public size_t batch_bytes_kept_max # 0: every batch goes at once (simulation)
    cdef public uint64_t read_bytes_min     # a shard is told that so much has been read
    cdef public object clock                # nanoseconds (tests); None: the machine's
    cdef int64_t _now_ns(self) except -1
    cdef int _note_synced(self, ShardState *state, const ReplyHeader *header) except -1
    cdef dict cancels                   # shard -> unsent (slot, envelope.CancelAction, sequence)
    cdef readonly set unwatches         # (client id, shard) of each UNWATCH that the host has yet to send
    cdef dict unblocking                # slot -> futures of who wants its blocked command to end
    cdef dict scripts                   # slot -> (command id, raw) of a script that its session waits for
    cdef dict lone_scripts              # slot -> how many of its next scripts go alone, as one has come back
    cdef uint8_t rounds                 # the last one that scripts were given: envelope.RunHeader
    cdef dict blocks                    # (shard, bulk number) -> address of the Block that waits for it
    cdef dict early_bulks               # (shard, bulk number) -> bulk that came before its part
    cdef int32_t scan_id
    cdef int32_t publish_id
    cdef uint32_t last_client           # slot of the session that submitted last
    cdef readonly uint64_t unreachable  # commands refused because their shard was not up
    cdef int _submit_single(self, Session session, int32_t shard, const CommandHeader *header,
                            const char *raw, bint blocks) except -1
    cdef int _append_run(self, Session session, int32_t shard, uint32_t count,
                         const CommandHeader *headers, const char *raw, size_t size, char *memory,
                         uint16_t flags, bint writes) except -1
    cdef int _send_watch(self, Session session, int32_t shard, list args, bint muted) except -1
    cdef int32_t _exec_shard(self, Session session) except? -3
    cdef dict parts_of(self, bytes headers, bytes raw)
    cdef int _append_queue(self, Session session, int32_t shard, CommandQueue queue, uint16_t flags,
                           uint32_t replies) except -1
    cdef bint _hosts_script(self, Session session, int32_t shard) noexcept
    cdef bint _goes_alone(self, Session session, int32_t shard, const CommandSpec *spec, const char *raw,
                          size_t length) except -1
    cdef bint _sends_lone_script(self, Session session) except -1
    cdef uint8_t _next_round(self) noexcept
    cdef int _take_back_all(self, Session session, const char *raw, size_t n) except -1
    cdef bint _refuses(self, Session session, uint16_t id, int32_t shard, bint if_busy) except -1
    cdef int32_t _returned(self, const char *raw, size_t n) except -1
    cdef int _take_back(self, Session session, const Pending *pending, const PartHeader *part,
                        const char *raw) except -1
    cdef int _settle_unblocking(self, Session session, bint done) except -1
    cdef int32_t _place(self, Session session, const CommandSpec *spec, const char *raw,
                        size_t length, CommandHeader *header) noexcept
    cdef int _demux(self, int32_t shard, const char *data, size_t n) except -1
    cdef int _take_reply(self, Session session, int32_t shard, PartHeader *part,
                         const char *data) except -1
    cdef int _receive_main(self, int32_t shard, Link link) except -1
    cdef int _receive_bulk(self, int32_t shard, Link link) except -1
    cdef bint _append_block(self, uint32_t slot, Output *output, int32_t shard, uint32_t bulk) except -1
    cdef int _settle(self, Session session, int32_t shard) except -1
    cdef int _wake_full(self) except -1
    cdef int _send_cancels(self, int32_t shard) except -1
    cdef int _send_control(self, int32_t shard, const void *message, size_t n) except -1
    cdef int _take_push(self, int32_t shard, uint32_t kind, const char *data, size_t n) except -1
    cdef bint _wake_publishers(self) noexcept
    cdef int32_t _place_keyless(self, Session session, const CommandSpec *spec, const char *raw) noexcept
    cdef void _couple(self, Session session, int32_t shard) noexcept
    cdef int _limit_round(self, Session session) except -1
    cdef int _report_read(self) except -1
