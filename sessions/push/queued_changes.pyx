"""See queued_changes.pxd."""

from collections import deque
from operator import itemgetter

from libc.stdint cimport uint32_t

from sessions.buffers.output cimport Output, output_append, output_empty
from sessions.buffers.ring cimport Pending, ring_at
from sessions.core.exposure cimport EXPOSED_BY_PUSH, expose
from sessions.core.rules cimport CLASS_PUBSUB
from sessions.core.session cimport STATE_CLOSED, Session
from sessions.push.subscribers cimport Change, Subscribers

cdef enum:
    CHANGE_BYTES = 1024     # its objects, which count towards the client's bytes in flight


cdef int enqueue(Subscribers subscribers, Change change) except -1:
    cdef Session session = change.session
    changes = subscribers.queued.get(session)
    if changes is None:
        changes = subscribers.queued[session] = deque()
    changes.append(change)
    change.sequence = session.ring.tail
    session.open_pending(-1, 0, <uint32_t>(<size_t>CHANGE_BYTES + change.replies.used), False)
    if any(change.by_kind):
        session.output_class = CLASS_PUBSUB     # messages arrive until an UNSUBSCRIBE is applied
    return 0


cdef Output *output_before(Change change) noexcept:
    cdef Session session = change.session
    cdef uint32_t sequence = change.sequence
    cdef Pending *pending
    expose(session, EXPOSED_BY_PUSH)
    while sequence != session.ring.head:
        sequence -= 1
        pending = ring_at(&session.ring, sequence)
        if pending.has_push or (
                pending.shard >= 0 and (pending.done or not output_empty(&pending.output))):
            pending.has_push = True
            break
    return session.output_for(sequence)


cdef int confirm_queued(Change change, list pushes) except -1:
    cdef Session session = change.session
    cdef Output *output
    cdef bytes push
    if not session.state & STATE_CLOSED:
        ring_at(&session.ring, change.sequence).has_push = True
        output = session.output_for(change.sequence)
        output_append(output, change.replies.data, change.replies.used)
        if pushes:
            expose(session, EXPOSED_BY_PUSH)
            pushes.sort(key=itemgetter(0))
            for _, push in pushes:
                output_append(output, <const char *>push, len(push))
    if session.waits_for_barrier and session.ring.head == change.sequence:
        # Its next command may be RESET, and messages for it may follow the acknowledgement.
        session.dispatcher.host.loop.call_soon(_complete, change)
        return 0
    return session.complete_pending(change.sequence)


def _complete(Change change):
    change.session.complete_pending(change.sequence)
    change.session.dispatcher.host.schedule_flush()
