"""MULTI, EXEC and WATCH, up to the point where the dispatcher takes over."""

from actors.ipc.pressure import PRESSURE
from protocol.commands import F
from protocol.version import REPORTED

from libc.stdint cimport int32_t, uint32_t

from protocol.envelope cimport CommandHeader
from protocol.native cimport likely, unlikely
from protocol.table cimport CommandSpec
from sessions.buffers.queue cimport split_command
from sessions.core.admission cimport note_command, refuse_busy
from sessions.core.session cimport Session
from sessions.core.state cimport (
    ATTENTION_FEED, ATTENTION_MULTI, HOLD, STATE_CLOSING, TAKEN, WAIT,
)

cdef uint32_t FLAG_NO_AUTH = F.NO_AUTH
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_NO_MULTI = F.NO_MULTI
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef bytes NOT_INSIDE_MULTI = b"ERR Command not allowed inside a transaction"
cdef bytes EXEC_ABORTED = b"EXECABORT Transaction discarded because of previous errors."
cdef bytes WATCH_INSIDE = b"ERR WATCH inside MULTI is not allowed"
cdef bytes NO_MULTI = b"ERR EXEC without MULTI"


cdef int queue_command(Session session, const CommandSpec *spec, const char *raw,
                       size_t length) except -1:
    """Queue a command inside MULTI, or refuse it."""
    session.dispatcher.finish(session)
    if unlikely(refuse_busy(session, spec)):
        return 0
    if spec.flags & FLAG_NO_AUTH:
        session.waiting.rechecks = True     # AUTH or HELLO: later commands run as another user
    if unlikely(spec.flags & FLAG_NO_MULTI):
        session._refuse(spec.id, NOT_INSIDE_MULTI)
    elif unlikely(session.dispatcher.memory_full()) and (
            spec.flags & FLAG_DENYOOM or not REPORTED.has_74):   # before 7.4, any command
        session._refuse(spec.id, PRESSURE.oom_error)
    elif likely(session.dispatcher.queue(session, spec, raw, length) == TAKEN):
        session.reply_here(b"+QUEUED\r\n", 9)
    return 0


cdef int host_command(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Run EXEC, WATCH or another host command. Returns HOLD if it stays in the input."""
    cdef int submitted
    session.dispatcher.finish(session)
    if unlikely(session.state & STATE_CLOSING):
        return HOLD
    if spec.flags & FLAG_PUBSUB:
        return session._barrier(spec, raw)
    session.last_command = spec.id
    if <int32_t>spec.id == session.dispatcher.exec_id:
        return run_exec(session, spec, raw)
    if session.attention & ATTENTION_MULTI:
        session._fail(spec.id, WATCH_INSIDE)
        return TAKEN
    if unlikely(<int32_t>spec.id != session.dispatcher.watch_id):
        return session._barrier(spec, raw)
    submitted = session.dispatcher.submit_watch(session, spec, raw)
    if submitted == HOLD:
        return session._barrier(spec, raw)
    return HOLD if submitted == WAIT else TAKEN


cdef int note_queue(Session session) except -1:
    """Note the queued commands for MONITOR, one at a time, since a block can be large."""
    cdef const CommandHeader *header
    cdef const char *raw = session.waiting.raw.data
    cdef uint32_t i
    for i in range(session.waiting.count):
        header = session.waiting.header(i)
        session.dispatcher.feed.note_arguments(
            header.id, session.feed_source, session.database, split_command(raw))
        raw += header.length
    return 0


cdef int run_exec(Session session, const CommandSpec *spec, const char *raw) except -1:
    cdef int submitted
    cdef bint noted = session.attention & ATTENTION_FEED != 0
    if unlikely(noted):
        note_command(session, spec, raw)
    if not session.attention & ATTENTION_MULTI:
        session._fail(spec.id, NO_MULTI)
        return TAKEN
    if unlikely(session.waiting.failed and not session.waiting.crosses_slots):
        session.discard()
        session._fail(spec.id, EXEC_ABORTED)
        return TAKEN
    if session.waiting.flags & FLAG_DENYOOM and session.dispatcher.memory_full():
        session._refuse(spec.id, PRESSURE.oom_error)
        return TAKEN
    if unlikely(noted):
        session.dispatcher.feed.retract()
        note_queue(session)
        session.note_exec([], session._arguments(raw))
        session.argument_bytes = 0
    submitted = session.dispatcher.submit_exec(session, raw)
    if submitted == HOLD:
        if unlikely(noted):
            session.dispatcher.feed.retract()      # the host notes what it runs
        return session._barrier(spec, raw)
    if submitted == WAIT:
        return HOLD
    session.dispatcher.counts.calls[spec.id] += 1
    session.dispatcher.counts.commands += 1
    return TAKEN
