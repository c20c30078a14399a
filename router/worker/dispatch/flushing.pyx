"""Sends batches to the shards, in rounds that have a position in the global order."""

from libc.stdint cimport int32_t, int64_t, uint32_t

from actors.ipc.mailbox cimport Link
from actors.ipc.rounds cimport COPY_BYTES_MAX
from protocol.buffer cimport buffer_free
from protocol.envelope cimport (
    CANCEL_GONE, MESSAGE_CANCEL, MESSAGE_RUNS, CancelHeader, ReplyHeader, RequestHeader,
)
from shards.series_tables.link_windows cimport end_routing, is_flush_awaited
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, unlikely
from router.worker.dispatch.batches cimport ShardState, mark_due
from router.worker.dispatch.bundler cimport Bundler
from router.worker.dispatch.group_commit cimport group_answered, group_waits
from router.worker.dispatch.shard_set cimport shard_after, shard_remove
from router.worker.dispatch.slot_marks cimport begin_marks, end_marks
from router.worker.dispatch.state cimport WorkerState
from router.worker.dispatch.stream_order cimport some_have_gaps
from sessions.core.session cimport STATE_BLOCKED, STATE_CLOSED, Session

cdef enum:
    BATCH_KEEP_BYTES = 1 << 20  # a larger empty batch buffer is freed


cdef bint send_batches(WorkerState worker) except -1:
    """Send the batches that are ready. Return whether `receive` is due.

    Sending can consume a link's wake-up (actors/ipc/mailbox, rule 4).
    """
    cdef int32_t shard
    if worker.on_flush is not None:
        worker.on_flush()
    cdef bint due = send_round(worker, worker.is_urgent or is_flush_awaited())
    worker.is_urgent = False
    if next_filled(worker, -1) < 0 and worker.coordinator.bundler.size == 0:
        end_routing()
    for shard in sorted(worker.cancels) if worker.cancels else ():
        if worker.shards[shard].batch.used == 0:
            send_cancels(worker, shard)
            due = True
    return due


cdef int limit_round(WorkerState worker, Session session) except -1:
    """Send a large round before another client adds to it, so that it fits into the outbox.

    Shards have to wait for this worker if a round does not (actors/ipc/rounds).
    """
    if session.slot != worker.last_client and session.pinned < 0:
        worker.last_client = session.slot
        if unlikely(worker.batched_bytes + worker.coordinator.bundler.size > COPY_BYTES_MAX // 2):
            worker.receive_due |= send_round(worker, True)
    return 0


cdef bint should_delay(WorkerState worker, ShardState *state) except -1:
    """Whether a batch should wait for more commands."""
    if state.messages_in_flight and state.batch.used < worker.batch_bytes_kept_max:
        # Send it when the reply arrives: a message costs tens of microseconds in both processes,
        # and another command in it a fraction of one.
        return True
    if unlikely(state.group.runs_awaited) and group_waits(
            &state.group, now_ns(worker), state.runs):
        worker.host.flush_later()
        return True
    return False


cdef inline int32_t next_filled(WorkerState worker, int32_t shard) noexcept:
    return shard_after(&worker.filled, shard, worker.shard_count)


cdef int64_t number_round(WorkerState worker, bint group_leaves) noexcept:
    """Finish the batches that are sent now, and return their position in the global order.

    `group_leaves`: one of the coupled batches is among them.
    """
    cdef uint32_t span = 0
    cdef int32_t i = next_filled(worker, -1)
    cdef ShardState *state
    cdef RequestHeader *header
    worker.batched_bytes = 0
    while i >= 0:
        state = &worker.shards[i]
        state.leaves |= worker.coupled or group_leaves and state.coupled
        if state.leaves:
            state.coupled = False
            span = max(span, <uint32_t>(worker.order - state.first))
        else:
            worker.batched_bytes += state.batch.used
        i = next_filled(worker, i)
    worker.coupled = False
    worker.sequencer.begin(worker.outbox)
    i = next_filled(worker, -1)
    while i >= 0:
        state = &worker.shards[i]
        if state.leaves:
            header = <RequestHeader *>state.batch.data
            header.kind = MESSAGE_RUNS
            header.epoch = state.epoch
            header.runs = state.runs
            header.first = worker.order - span
            if unlikely(state.overtakable):
                worker.sequencer.expect_overtakable(i)
            worker.sequencer.add(worker.outbox, i, state.epoch, state.batch.data,
                                 0 if unlikely(state.loans.count) else state.batch.used)
        i = next_filled(worker, i)
    if worker.journal is not None:
        worker.journal.seal()
    begin_marks(worker)
    worker.sequencer.seal(worker.outbox, span)
    cdef int64_t position = worker.sequencer.number(worker.outbox)
    if worker.journal is not None:
        worker.journal.stamp(position)
    end_marks(worker, position, span)
    return position


cdef bint is_bundle_due(WorkerState worker, Bundler bundler) except -1:
    """Whether the open bundle should leave. As for a batch, busy shards let it grow."""
    cdef int32_t shard = shard_after(&bundler.shards, -1, worker.shard_count)
    while shard >= 0 and worker.shards[shard].messages_in_flight and (
            bundler.parts[shard].used < worker.batch_bytes_kept_max):
        shard = shard_after(&bundler.shards, shard, worker.shard_count)
    return shard >= 0


cdef bint send_round(WorkerState worker, bint urgent) except -1:
    """Send the batches that need not wait, or all if `urgent`; whether `receive` is due."""
    cdef bint due = False, leaves = False, group_leaves = False
    cdef int32_t i = next_filled(worker, -1)
    cdef ShardState *state
    while i >= 0:
        state = &worker.shards[i]
        state.leaves = urgent or not should_delay(worker, state)
        leaves |= state.leaves
        group_leaves |= state.leaves and state.coupled
        i = next_filled(worker, i)
    if unlikely(worker.coordinator.bundler.size) and (
            leaves or urgent or is_bundle_due(worker, worker.coordinator.bundler)):
        worker.coordinator.bundler.seal()       # which couples all batches
    elif not leaves:
        return False
    cdef int64_t position = number_round(worker, group_leaves)
    if unlikely(worker.coordinator.replicated):
        worker.has_gaps = some_have_gaps(worker.coordinator.bundler)
    i = next_filled(worker, -1)
    while i >= 0:
        if worker.shards[i].leaves:
            due |= send_batch(worker, i, position)
        i = next_filled(worker, i)
    return due


cdef bint send_batch(WorkerState worker, int32_t shard, int64_t position) except -1:
    """Send one message of a round; whether `receive` is due."""
    cdef ShardState *state = &worker.shards[shard]
    cdef Link link = worker.links[shard]
    (<RequestHeader *>state.batch.data).position = position
    if unlikely(state.overtakable):
        state.overtakable = False
        worker.sequencer.place_overtakable(shard, position)
    if unlikely(state.loans.count):
        link.send_lent(state.batch.data, state.batch.used, &state.loans)
    else:
        link.send(state.batch.data, state.batch.used)
    worker.sequencer.mark_sent(worker.outbox, shard, position)
    if unlikely(not link.wakes):
        mark_due(worker, shard, False)
    if unlikely(state.syncs):
        state.group.sent_ns = now_ns(worker)
    state.messages += 1
    state.messages_in_flight += 1
    state.runs = 0
    state.batch.used = 0
    shard_remove(&worker.filled, shard)
    if state.batch.size > BATCH_KEEP_BYTES:
        buffer_free(&state.batch)
    return not link.wakes


cdef int64_t now_ns(WorkerState worker) except -1:
    return clock_ns(CLOCK_MONOTONIC) if worker.clock is None else worker.clock()


cdef int note_synced(WorkerState worker, ShardState *state, const ReplyHeader *header) except -1:
    """Track whether the shard fsyncs its AOF before each reply, for group commit."""
    cdef bint synced = header.durable != state.durable
    state.durable = header.durable
    if not synced:
        state.syncs = False
    elif not state.syncs:
        state.syncs = True
        state.group.sent_ns = now_ns(worker)
    elif worker.single and state.messages_in_flight == 0:
        # With several shards, a client's next command may go to any of them.
        group_answered(&state.group, now_ns(worker), header.parts, state.runs)
    return 0


cdef int send_cancels(WorkerState worker, int32_t shard) except -1:
    cdef CancelHeader header
    cdef uint32_t slot
    for slot, action, sequence in worker.cancels.pop(shard):
        if worker.slots[slot] != NULL and (<Session>worker.slots[slot]).state & (
                STATE_CLOSED if action == CANCEL_GONE else STATE_BLOCKED):
            header = CancelHeader(
                MESSAGE_CANCEL, action, [0, 0], worker.shards[shard].epoch, slot, sequence)
            send_control(worker, shard, &header, sizeof(header))
    return 0


cdef int send_control(WorkerState worker, int32_t shard, const void *message, size_t n) except -1:
    """Send a message that is not part of a round."""
    cdef Link link = worker.links[shard]
    link.send(<const char *>message, n)
    if unlikely(not link.wakes):
        mark_due(worker, shard, False)
    return 0
