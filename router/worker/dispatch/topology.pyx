"""Shards that start, die, or are added or removed."""

from protocol.errors import LOADING
from router.worker.dispatch.move_guard import publish_links
from router.worker.dispatch.multi import LOST_WATCH

from libc.stdint cimport int32_t, uint32_t, uintptr_t

from actors.ipc.loans cimport loans_release
from actors.ipc.mailbox cimport Link
from actors.ipc.page cimport SHARDS_MAX
from protocol.counters cimport COUNTER_START
from protocol.reply cimport reply_error
from router.worker.dispatch.batches cimport ShardState, mark_due
from router.worker.dispatch.busy_reads cimport forget_abandoned
from router.worker.dispatch.receiving cimport resume_throttled
from router.worker.dispatch.shard_set cimport shard_remove
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.output cimport Block, Output, block_free
from sessions.buffers.ring cimport Pending, ring_at, ring_count
from sessions.core.session cimport STATE_CLOSED, Session
from sessions.push.subscriptions cimport Subscriptions


cdef bint waits_for_block(const Output *output, int32_t shard) noexcept:
    """Whether a reply was begun whose large part this shard has yet to send."""
    cdef const Block *block = output.first
    while block != NULL and (block.ready or block.shard != shard):
        block = block.next
    return block != NULL


cdef int resize(WorkerState worker, int32_t count) except -1:
    """Add shards, which are not up yet, or remove the last ones."""
    if count == worker.shard_count:
        return 0
    if not 0 < count <= <int32_t>SHARDS_MAX:
        raise ValueError(f"invalid shard count {count}")
    worker.shard_count = count
    if worker.single and count > 1 and worker.pacer is not None:
        worker.pacer.forget()       # its costs leave out the shard's time
    worker.single = count == 1
    worker.trackers.set_shards(count)
    (<Subscriptions>worker.subscriptions).sorts = count > 1
    worker.recheck_queues()
    publish_links(worker)
    return 0


cdef int attach_shard(WorkerState worker, int32_t shard, uint32_t epoch, Link link,
                      Link bulk_link) except -1:
    """Connect to a shard that has started or restarted."""
    if worker.coordinator.debts is not None:
        worker.coordinator.debts.forget(shard)
    worker.links[shard] = link
    worker.bulk_links[shard] = bulk_link
    cdef ShardState *state = &worker.shards[shard]
    state.epoch = epoch
    state.bulk_sent = state.bulk_received = COUNTER_START
    state.bytes_read = 0
    state.messages_in_flight = state.group.runs_awaited = 0
    state.syncs = False
    state.up = True
    mark_due(worker, shard, False)
    mark_due(worker, shard, True)
    worker.subscriptions.shard_up(shard, epoch > 1)
    return 0


cdef tuple detach_shard(WorkerState worker, int32_t shard):
    """Handle a shard's death, and return its two links for closing.

    Unanswered reads get LOADING. A client with an unanswered write is disconnected, as when
    redis-server dies.
    """
    cdef Session session
    cdef Block *block
    cdef ShardState *state = &worker.shards[shard]
    links = worker.links[shard], worker.bulk_links[shard]
    worker.links[shard] = None
    worker.bulk_links[shard] = None
    worker.sequencer.forget(worker.outbox, shard)
    worker.sequencer.end_gap(shard, state.epoch)
    state.up = state.coupled = False
    state.batch.used = 0
    loans_release(&state.loans)
    shard_remove(&worker.filled, shard)
    state.runs = 0
    worker.cancels.pop(shard, None)
    forget_abandoned(worker, shard)
    for key in [key for key in worker.early_bulks if key[0] == shard]:
        block_free(<Block *><uintptr_t>worker.early_bulks.pop(key))
    for session in [session for session in worker.sessions if session is not None]:
        fail_in_flight(worker, session, shard)
    for session in worker.trackers.watching.values():
        if shard in session.watched.values():
            session.watched.update(LOST_WATCH)
            session.watched_changed = True
    worker.coordinator.shard_down(shard)
    worker.trackers.forget_all()
    worker.subscriptions.shard_down(shard)
    for key in [key for key in worker.blocks if key[0] == shard]:
        # fail_in_flight has closed their sessions, and so made orphans of them.
        block = <Block *><uintptr_t>worker.blocks.pop(key)
        if block.orphan:
            block_free(block)
        else:
            block.ready = True      # and empty; its session's connection is still closing
    state.bytes_in_flight = 0
    resume_throttled(worker)
    worker.coordinator.wake()
    return links


cdef int fail_in_flight(WorkerState worker, Session session, int32_t shard) except -1:
    cdef uint32_t i, sequence
    cdef Pending *pending
    cdef Output *output
    cdef bytes error = LOADING
    cdef bint lost = waits_for_block(&session.output, shard)
    for i in range(ring_count(&session.ring)):
        pending = ring_at(&session.ring, session.ring.head + i)
        if pending.shard == shard and not pending.done and (pending.writes or session.returned):
            lost = True
        elif waits_for_block(&pending.output, shard):
            lost = True
    if lost:
        session.abort()
    sequence = session.ring.head
    while sequence != session.ring.tail:
        pending = ring_at(&session.ring, sequence)
        if pending.shard == shard and not pending.done:
            if not session.state & STATE_CLOSED:
                output = session.output_for(sequence)
                for _ in range(pending.commands):
                    if session.pinned < 0:
                        worker.counts.count_error(error, len(error))
                    if not pending.muted:
                        reply_error(&output.tail, error, len(error))
            session.complete_pending(sequence)
        sequence += 1
    return 0
