"""Notices that a blocked client has closed its socket, without reading from it."""

from actors.ipc.rounds cimport Rounds
from sessions.core.session cimport Session

# The session may block: let all processes see when it disconnects (actors/ipc/departures).
cdef int watch_session(Rounds rounds, Session session) except -1
