"""See slot_marks.pxd."""

from protocol.commands import F

from libc.stdint cimport int32_t, int64_t, uint32_t
from libc.string cimport memcmp

from actors.ipc.delegations cimport MARKING, Delegations, WorkerRow, delegations_in, shared_store
from actors.ipc.loans cimport loans_begin_in
from actors.ipc.page cimport atomic_load, atomic_store
from protocol.bundles cimport first_member, is_bundle, run_after
from protocol.confined cimport is_confined
from protocol.envelope cimport (
    RUN_BULK, RUN_COMMIT, RUN_LOCKS, RUN_RELEASE, CommandHeader, RequestHeader, RunHeader, run_head,
    run_size,
)
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_NONE, KEYS_RANGE, CommandSpec, has_one_key
from router.worker.dispatch.batches cimport ShardState
from router.worker.dispatch.shard_set cimport shard_after
from router.worker.dispatch.state cimport WorkerState

cdef enum:
    LOCKED_KEYS_AT = 3          # the first argument of SHARDIS.LOCK that is a key

cdef uint32_t FLAG_INTERNAL = F.INTERNAL
cdef uint32_t FLAGS_WAIT_QUEUES = F.READONLY | F.INTERNAL | F.NOSCRIPT  # shards/commands/waiting


cdef inline Delegations *shared_of(WorkerState worker) noexcept:
    return delegations_in(worker.sequencer.base, worker.sequencer.size)


cdef inline size_t read_length(const char **at) noexcept:
    """Read the header of an array or a bulk string in validated RESP."""
    cdef size_t length = 0
    at[0] += 1
    while at[0][0] != c"\r":
        length = length * 10 + <size_t>(at[0][0] - c"0")
        at[0] += 1
    at[0] += 2
    return length


cdef void mark_range(WorkerRow *row, const char *raw, int first, int last, int step,
                     int64_t position) noexcept:
    cdef int i, argc = <int>read_length(&raw)
    cdef size_t length
    for i in range(min(argc, last + 1) if last >= 0 else argc + last + 1):
        length = read_length(&raw)
        if i >= first and (i - first) % step == 0:
            atomic_store(&row.slots[key_slot(raw, length)], position)
        raw += length + 2


cdef bint locks_only_keys(const char *raw) noexcept:
    """Whether the mode of a SHARDIS.LOCK is `keys`."""
    cdef size_t length = 0
    read_length(&raw)
    for _ in range(2):
        length = read_length(&raw)
        raw += length + 2
    return read_length(&raw) == 4 and memcmp(raw, b"keys", 4) == 0


cdef bint mark_command(WorkerState worker, WorkerRow *row, const CommandHeader *header,
                       const char *raw, int64_t position) noexcept:
    """False if its keys are unknown."""
    cdef const CommandSpec *spec = &worker.table.specs[header.id]
    if spec.flags & FLAGS_WAIT_QUEUES == FLAGS_WAIT_QUEUES:
        return True
    if spec.key_mode == KEYS_RANGE and not spec.incomplete:
        if has_one_key(spec) and header.key_offset:
            atomic_store(&row.slots[header.slot], position)
        else:
            mark_range(row, raw, spec.key_first, spec.key_last, max(spec.key_step, 1), position)
        return True
    if spec.key_mode != KEYS_NONE or not spec.flags & FLAG_INTERNAL:
        return header.id == worker.publish_id
    if header.id == worker.table.find(b"SHARDIS.LOCK", 12) and locks_only_keys(raw):
        mark_range(row, raw, LOCKED_KEYS_AT, -1, 2, position)
        return True
    return header.id == worker.table.find(b"SHARDIS.ORDER", 13)


cdef bint mark_run(WorkerState worker, WorkerRow *row, const RunHeader *run,
                   int64_t position) noexcept:
    """False if it may use any key."""
    cdef const CommandHeader *headers = <const CommandHeader *>(<const char *>run + run_head(run))
    cdef const char *raw = <const char *>(headers + run.commands)
    cdef const RunHeader *member
    cdef uint32_t i
    if run.flags & (RUN_COMMIT | RUN_RELEASE) and not run.flags & RUN_LOCKS:
        return True             # its lock request was marked, and is not settled yet
    if is_bundle(run):
        member = first_member(run)
        while member != run_after(run) and mark_run(worker, row, member, position):
            member = run_after(member)
        return member == run_after(run)
    if run.flags & RUN_BULK or (run.watches and not is_confined(run)):
        return False
    for i in range(run.commands):
        if not mark_command(worker, row, &headers[i], raw, position):
            return False
        raw += headers[i].length
    return True


cdef int64_t mark_batch(WorkerState worker, WorkerRow *row, const ShardState *state,
                        int64_t first_position) noexcept:
    """Return the position of its last run that may use any key; 0 if there is none."""
    cdef uint32_t first = (<const RequestHeader *>state.batch.data).first
    cdef size_t at = sizeof(RequestHeader)
    cdef int64_t position, unknown = 0
    cdef const RunHeader *run
    while at < state.batch.used:
        run = <const RunHeader *>(state.batch.data + at)
        position = first_position + <uint32_t>(run.order - first)
        if loans_begin_in(&state.loans, at, at + run_size(run)) or not mark_run(
                worker, row, run, position):
            unknown = position
        at += run_size(run)
    return unknown


cdef void begin_marks(WorkerState worker) noexcept:
    cdef WorkerRow *row = &shared_of(worker).workers[worker.outbox.worker]
    cdef int32_t shard = shard_after(&worker.filled, -1, worker.shard_count)
    while shard >= 0:
        # Not a locked instruction: sealing the round orders this store before its position.
        if worker.shards[shard].leaves:
            atomic_store(&row.any_slot[shard], row.any_slot[shard] | MARKING)
        shard = shard_after(&worker.filled, shard, worker.shard_count)


cdef void end_marks(WorkerState worker, int64_t position, int64_t span) noexcept:
    cdef Delegations *shared = shared_of(worker)
    cdef WorkerRow *row = &shared.workers[worker.outbox.worker]
    cdef int32_t shard = shard_after(&worker.filled, -1, worker.shard_count)
    cdef int64_t unknown = position + span - 1
    cdef bint is_active = atomic_load(&shared.active) != 0
    while shard >= 0:
        if worker.shards[shard].leaves:
            if is_active:
                unknown = mark_batch(worker, row, &worker.shards[shard], position)
            shared_store(&row.any_slot[shard], unknown or row.any_slot[shard] & ~MARKING)
        shard = shard_after(&worker.filled, shard, worker.shard_count)
