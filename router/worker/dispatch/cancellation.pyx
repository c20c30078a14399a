"""Ends blocked commands, and cancels the runs of disconnected clients."""

from libc.stdint cimport int32_t, uint8_t, uint32_t

from actors.ipc.departures cimport note_departure
from protocol.envelope cimport CANCEL_ENDED, CANCEL_ERROR, CANCEL_GONE, CANCEL_TIMEOUT
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.ring cimport Pending, ring_at, ring_is_empty, ring_last
from sessions.core.session cimport STATE_BLOCKED, Session


cdef int cancel_blocked(WorkerState worker, Session session, uint8_t action) except -1:
    cdef const Pending *pending
    if ring_is_empty(&session.ring):
        worker.host.input_ended(session)
        return 0
    if action == CANCEL_ENDED:
        note_departure(worker.sequencer, session.id)
    pending = ring_last(&session.ring)
    if pending.shard >= 0 and not pending.done and worker.shards[pending.shard].up:
        worker.cancels.setdefault(pending.shard, []).append(
            (session.slot, action, session.ring.tail - 1))
    return 0


cdef object unblock_client(WorkerState worker, Session session, bint error):
    if session.waits_for_keys:
        return worker.host.unblock(session, error)
    if not session.blocked:
        return False
    future = worker.host.loop.create_future()
    worker.unblocking.setdefault(session.slot, []).append(future)
    cancel_blocked(worker, session, CANCEL_ERROR if error else CANCEL_TIMEOUT)
    worker.host.schedule_flush()
    return future


cdef int resolve_unblocks(WorkerState worker, Session session, bint done) except -1:
    """Tell the callers of CLIENT UNBLOCK whether it was what ended the command."""
    for future in worker.unblocking.pop(session.slot, ()):
        if not future.done():
            future.set_result(bool(done))
            done = False
    return 0


cdef int cancel_runs(WorkerState worker, Session session) except -1:
    """Cancel the last runs of a disconnected client. O(runs in flight)

    Those before its last change of shard still execute, as later ones may already have. So do those
    up to its last change of subscriptions, whose acknowledgement is awaited.
    """
    cdef uint32_t sequence = session.ring.tail
    cdef const Pending *pending
    cdef int32_t shard = -1
    if session.pinned >= 0:
        return 0
    if worker.client_limit and worker.coordinator.open:
        worker.coordinator.drop_replies(session)
    if session.state & STATE_BLOCKED:
        note_departure(worker.sequencer, session.id)
    while sequence != session.ring.head:
        pending = ring_at(&session.ring, sequence - 1)
        if pending.shard != -1:
            if pending.done or (shard != -1 and pending.shard != shard):
                break
            shard = pending.shard
        elif not pending.done:
            break
        sequence -= 1
    if shard >= 0 and worker.shards[shard].up:
        worker.cancels.setdefault(shard, []).append((session.slot, CANCEL_GONE, sequence))
    if worker.unblocking:
        resolve_unblocks(worker, session, False)
    return 0
