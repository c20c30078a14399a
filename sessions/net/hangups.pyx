"""See hangups.pxd."""

import select

from actors.ipc.departures cimport note_departure, watch_client
from actors.ipc.rounds cimport Rounds
from sessions.core.session cimport STATE_CLOSED, Session


cdef inline bint has_left(Session session) noexcept:
    return session.input_ended or session.state & STATE_CLOSED


cdef int watch_session(Rounds rounds, Session session) except -1:
    if has_left(session):
        note_departure(rounds, session.id)
        return 0
    return watch_client(rounds, session.id, session.fd)


def end_unread_hangups(list sessions not None):
    """End the blocked clients whose EOF lies behind more input than is read ahead. O(sessions)"""
    cdef Session session
    for session in sessions:
        if (session is not None and (session.blocked or session.waits_for_keys)
                and not has_left(session) and not session.reads_on()
                and session.fd >= 0):
            poll = select.poll()
            poll.register(session.fd, select.POLLRDHUP)
            if poll.poll(0):
                session.abort()
