"""See busy_reads.pxd."""

from libc.stdint cimport int32_t, uint32_t

from protocol.envelope cimport PART_DONE, PartHeader
from protocol.reply cimport reply_error
from router.worker.dispatch.batches cimport some_are_busy
from router.worker.dispatch.state cimport WorkerState
from sessions.buffers.ring cimport Pending, ring_at, ring_is_empty
from sessions.core.session cimport ATTENTION_SCRIPT, STATE_CLOSED, Session


cdef int abandon_reads(WorkerState worker) except -1:
    """Answer the reads that wait for a busy shard. O(sessions) if there is one, else O(1)."""
    cdef Session session
    if some_are_busy(worker):
        for session in list(worker.sessions):
            while session is not None and abandon_oldest(worker, session):
                pass
    return 0


cdef bint abandon_oldest(WorkerState worker, Session session) except -1:
    if (ring_is_empty(&session.ring) or session.pinned >= 0 or session.returned
            or session.state & STATE_CLOSED):
        return False
    cdef uint32_t sequence = session.ring.head
    cdef Pending *pending = ring_at(&session.ring, sequence)
    # With ATTENTION_SCRIPT, the busy script may be this client's own.
    if not pending.only_reads or pending.writes or session.attention & ATTENTION_SCRIPT:
        return False
    cdef bytes error = worker.busy(pending.shard)
    if error is None:
        return False
    for _ in range(pending.commands):
        worker.counts.count_error(error, len(error))
        if not pending.muted:
            reply_error(&session.output_for(sequence).tail, error, len(error))
    worker.abandoned.setdefault(session, {})[sequence] = pending.shard, pending.bytes
    session.complete_pending(sequence)
    return True


cdef bint drop_late_reply(WorkerState worker, Session session, const PartHeader *part) except -1:
    """Return whether `part` answers an abandoned run."""
    if part.sequence not in worker.abandoned.get(session, ()):
        return False
    if part.status == PART_DONE:
        release(worker, session, part.sequence)
    return True


cdef int forget_abandoned(WorkerState worker, int32_t shard) except -1:
    """Stop waiting for the late replies of a shard that has exited."""
    for session, runs in list(worker.abandoned.items()):
        for sequence, (owner, _) in list(runs.items()):
            if owner == shard:
                release(worker, session, sequence)
    return 0


cdef int release(WorkerState worker, Session session, uint32_t sequence) except -1:
    cdef int32_t shard
    cdef uint32_t size
    shard, size = worker.abandoned[session].pop(sequence)
    worker.shards[shard].bytes_in_flight -= size
    if not worker.abandoned[session]:
        del worker.abandoned[session]
        if session in worker.lingering:
            worker.lingering.remove(session)
            worker.remove(session)
    return 0
