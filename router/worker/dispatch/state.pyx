"""The state that the parts of the dispatcher share, and appending runs to batches."""

from protocol.commands import F
from router.worker.dispatch.reply_merging import EnvelopeError

from libc.stdint cimport int32_t, uint16_t, uint32_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from actors.ipc.loans cimport LOANS_MAX
from actors.ipc.mailbox cimport Link, release_memory
from actors.ipc.page cimport SHARDS_MAX
from actors.ipc.pieces cimport send_block
from protocol.buffer cimport Buffer, buffer_free
from protocol.confined cimport CONFINED
from protocol.cross cimport CROSS_COMPUTE
from protocol.envelope cimport (
    READ_BYTES_MIN, RUN_ATOMIC, RUN_BULK, RUN_INTERNAL, RUN_LOCKS, RUN_PREPARE,
    RUN_TRANSACTION, RUN_WAIT, CommandHeader, RunHeader, TransactionHeader, bulk_counted,
    may_defer,
)
from shards.series_tables.link_windows cimport has_windows
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport exceeds, observed
from protocol.slots cimport SLOTS
from protocol.table cimport CommandSpec, NativeTable
from router.worker.dispatch.batches cimport Batches, ShardState, describe_client, mark_due
from router.worker.dispatch.bulk cimport BULK_BYTES, LENT_BYTES_MAX
from router.worker.dispatch.bundler cimport seal_before
from router.worker.dispatch.coordinator cimport Coordinator
from router.worker.dispatch.short_ttls cimport needs_own_time
from router.worker.dispatch.stream_order cimport shard_place
from sessions.buffers.queue cimport CommandQueue
from sessions.buffers.ring cimport Pending, ring_is_empty, ring_last
from sessions.core.session cimport ATTENTION_SCRIPT, Session

cdef enum:
    BATCH_BYTES_KEPT_MAX = 8192  # a smaller batch waits while the shard has a message unanswered

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAGS_APPEND = F.LINKED | F.DENYOOM
cdef uint32_t FLAG_FAST = F.FAST
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS

cdef enum:
    LONG_RUN_COMMANDS_MIN = 8
    COMPUTE_COST = 4            # of SORT, LCS or SUNION; a script or another slow read costs 1
    SLOW_RUN_COST_MIN = 4
    SLOW_INNER_RUN_COST_MIN = 32    # if the pipeline continues on another shard, which has to wait


cdef uint32_t run_cost(WorkerState worker) noexcept:
    cdef const CommandHeader *header
    cdef const CommandSpec *spec
    cdef uint32_t cost = 0
    for header in worker.headers[:worker.run_count]:
        spec = &worker.table.specs[header.id]
        if spec.strategy == CROSS_COMPUTE:
            cost += COMPUTE_COST
        elif spec.flags & (FLAG_READONLY | FLAG_SCRIPT) and not spec.flags & FLAG_FAST:
            cost += 1
    return cost


cdef inline bint is_deferrable(WorkerState worker, Session session, bint is_inner) noexcept:
    """Whether the open run may need a later position, and so a later time.

    Its client can then use no other shard until it is answered.
    """
    cdef bint starts_ttl = (
        worker.run_writes and not (is_inner or worker.single) and ring_is_empty(&session.ring)
        and needs_own_time(
            worker.headers, worker.run_count, worker.run_start, worker.coordinator.ttl_syntaxes))
    if likely(worker.run_count < (LONG_RUN_COMMANDS_MIN if is_inner else 2)
              and not (session.sent_bulk or starts_ttl)):
        return False
    if worker.single or session.pinned >= 0 or session.attention & ATTENTION_SCRIPT:
        return False
    if session.sent_bulk or worker.run_count == RUN_COMMANDS_MAX:
        return True
    if ((starts_ttl or worker.run_count >= LONG_RUN_COMMANDS_MIN) and session.unparsed == 0
            and ring_is_empty(&session.ring)):
        return True     # probably the whole pipeline, so nothing has to wait
    return run_cost(worker) >= (SLOW_INNER_RUN_COST_MIN if is_inner else SLOW_RUN_COST_MIN)


cdef bint may_use_window(WorkerState worker) noexcept:
    """Whether the open run must keep its position: see shards/series_tables/link_windows."""
    cdef uint32_t i
    for i in range(worker.run_count if has_windows() else 0):
        if worker.table.specs[worker.headers[i].id].flags & FLAGS_APPEND == FLAGS_APPEND:
            return True
    return False


cdef inline RunHeader *last_run(WorkerState worker, int32_t shard) noexcept:
    cdef const Buffer *batch = &worker.shards[shard].batch
    return <RunHeader *>(batch.data + batch.used - worker.last_run_size)


cdef int close_run(WorkerState worker, Session session, bint is_inner) except -1:
    if worker.run_shard < 0:
        return 0
    cdef uint16_t flags = session.run_flags
    if unlikely(is_deferrable(worker, session, is_inner)) and not may_use_window(worker):
        flags |= RUN_WAIT           # see envelope.may_defer
        session.sent_bulk = True    # like a bulk run, it may execute after its position
    worker._append_run(
        session, worker.run_shard, worker.run_count, worker.headers, worker.run_start,
        worker.run_end - worker.run_start, NULL, flags, worker.run_writes)
    ring_last(&session.ring).only_reads = worker.run_only_reads
    if worker.run_writes and not (
            worker.single or session.attention & ATTENTION_SCRIPT or session.pinned >= 0):
        last_run(worker, worker.run_shard).watches = CONFINED   # no other script joins such a run
    worker.run_shard = -1
    worker.run_count = 0
    worker.run_end = NULL
    return 0


cdef int order_write(WorkerState worker, Session session, int32_t shard, RunHeader *run) except -1:
    """Make a run overtakable, or else pin its session to the shard: see stream_order.pxd."""
    cdef bint has_ports = worker.cluster is not None and worker.gate is None
    if (session.spans_shards and not (worker.has_gaps or may_defer(run) or run.flags & RUN_BULK)
            and not has_ports
            and worker.coordinator.bundler.accepts(shard, True)):
        run.overtakable = worker.shards[shard].overtakable = True
    else:
        session.write_place = shard_place(shard)
    return 0


cdef class WorkerState(Batches):
    """See state.pxd."""

    def __cinit__(self, NativeTable table, int shard_count):
        self.headers = <CommandHeader *>calloc(RUN_COMMANDS_MAX + 1, sizeof(CommandHeader))
        if self.headers == NULL:
            raise MemoryError
        self.coordinator = Coordinator(self)
        self.links = [None] * SHARDS_MAX
        self.bulk_links = [None] * SHARDS_MAX
        self.batch_bytes_kept_max = BATCH_BYTES_KEPT_MAX
        self.lent_bytes_max = LENT_BYTES_MAX.value
        self.read_bytes_min = READ_BYTES_MIN
        self.run_shard = -1
        self.single = shard_count == 1
        self.cancels = {}
        self.unblocking = {}
        self.abandoned = {}
        self.lingering = set()
        self.unwatches = set()
        self.last_watches = {}
        self.blocks = {}
        self.slow_commands = {}
        self.scripts = {}
        self.script_backoff = {}
        self.early_bulks = {}
        self.publish_id = table.table["PUBLISH"].id if "PUBLISH" in table.table else -1

    def __dealloc__(self):
        free(self.headers)
        buffer_free(&self.executed)

    cdef int finish(self, Session session) except -1:
        return close_run(self, session, False)

    cdef int _append_run(self, Session session, int32_t shard, uint32_t count,
                         const CommandHeader *headers, const char *raw, size_t size, char *memory,
                         uint16_t flags, bint writes) except -1:
        """Add a run to its shard's batch, and reserve the place of its replies.

        Unless `memory` is NULL, `raw` lies in it and is sent from there. The link frees it.
        """
        cdef ShardState *state = &self.shards[shard]
        cdef RunHeader run
        cdef TransactionHeader label
        cdef bint is_lent = False
        seal_before(self.coordinator.bundler, session)
        describe_client(&run, session)
        run.client = session.slot
        run.sequence = session.ring.tail
        run.commands = count
        run.flags = flags
        if likely(memory == NULL):
            run.bytes = size
        elif (session.pinned < 0 and not flags & RUN_ATOMIC and state.loans.count < LOANS_MAX
              and not observed(size > self.lent_bytes_max, LENT_BYTES_MAX)):
            is_lent = True
        else:
            if flags & RUN_ATOMIC and raw == memory:
                send_block(self.bulk_links[shard], memory, size)
            else:
                (<Link>self.bulk_links[shard]).send_owned(<char *>raw, size, release_memory, memory)
            state.bulk_sent += 1
            session.sent_bulk = True
            mark_due(self, shard, True)
            run.flags |= RUN_BULK
            run.bulk = state.bulk_sent
            size = bulk_counted(size)
            state.bytes_in_flight += size
        if not ring_is_empty(&session.ring):
            self._couple(session, shard)
        if self.single and self.pacer is not None and session.pinned < 0 and (
                (count > 1 and not flags & RUN_ATOMIC) or not ring_is_empty(&session.ring)):
            run.flags |= RUN_WAIT       # the only shard may defer any pipeline
            session.sent_bulk = True
        if unlikely(session.attention & ATTENTION_SCRIPT):
            run.round = session.round
        if unlikely(flags & RUN_ATOMIC and session.watched is not None):
            run.watches = len(session.watched) != 0
        if unlikely(session.pinned >= 0):
            run.flags |= RUN_INTERNAL
            run.client_id = session.behalf
            run.user = session.run_user
            if session.transaction is not None:
                run.flags |= RUN_TRANSACTION
                label.id, label.number, label.time_ms = session.transaction
        else:
            if unlikely(self.gate is not None):
                run.cluster = session.cluster_flags
            if unlikely(self.coordinator.replicated) and writes and not self.single:
                order_write(self, session, shard, &run)
        self.append(shard, &run, &label, headers, raw)
        if unlikely(is_lent):
            self.lend(shard, raw, size, memory)
        # A prepared run is only stored.
        session.open_pending(shard, count, size, writes and not flags & RUN_PREPARE)
        self.hold_back(session, shard)
        return 0

    cdef void _couple(self, Session session, int32_t shard) noexcept:
        """Keep a client's next run from leaving before its previous one, which may be delayed."""
        cdef const Pending *last = ring_last(&session.ring)
        cdef int32_t previous = last.shard
        if previous < 0 or last.done:   # a transaction or a local reply hides the earlier runs
            self.coupled = True
        elif previous != shard and self.shards[previous].batch.used:
            self.shards[previous].coupled = self.shards[shard].coupled = True

    cdef int _append_queue(self, Session session, int32_t shard, CommandQueue queue, uint16_t flags,
                           uint32_t replies) except -1:
        cdef Buffer raw = queue.raw
        cdef bint is_bulk = exceeds(raw.used, BULK_BYTES) and not flags & RUN_LOCKS
        if unlikely(is_bulk):
            memset(&queue.raw, 0, sizeof(Buffer))
        self._append_run(
            session, shard, queue.count, <const CommandHeader *>queue.headers.data, raw.data,
            raw.used, raw.data if is_bulk else NULL, flags, queue.flags & FLAG_WRITE)
        ring_last(&session.ring).commands = replies
        return 0

    cdef dict parts_of(self, bytes headers, bytes raw):
        """Split single-shard commands into {shard: CommandQueue}. O(bytes)"""
        cdef const char *data = raw
        cdef const char *end = data + len(raw)
        cdef CommandHeader header
        cdef CommandQueue queue
        cdef dict parts = {}
        cdef size_t i
        for i in range(len(headers) // sizeof(CommandHeader)):
            memcpy(&header, <const char *>headers + i * sizeof(header), sizeof(header))
            if (header.length > <size_t>(end - data) or header.slot >= SLOTS
                    or header.id >= self.table.count):
                raise EnvelopeError("malformed command headers")
            shard = self.owner[header.slot]
            queue = parts.get(shard)
            if queue is None:
                queue = parts[shard] = CommandQueue.__new__(CommandQueue)
            queue.add(&header, data, self.table.specs[header.id].flags, 0)
            data += header.length
        return parts
