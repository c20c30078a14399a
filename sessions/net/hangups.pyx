"""See hangups.pxd."""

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
