"""The checks before a command runs: AUTH, ACLs, redirection, pauses and the state of the server."""

from protocol.table cimport CommandSpec
from sessions.core.session cimport Session
from sessions.core.state cimport STATE_PAUSED

cdef enum Admission:
    ADMITTED = 0
    REFUSED = 1                 # and answered
    POSTPONED = 2               # stays in the input
    HOSTED = 3                  # the host runs it, whatever its place is
    QUEUED = 4                  # belongs in the MULTI queue

cdef int admit(Session session, const CommandSpec *spec, const char *raw) except -1
cdef bint refuse_busy(Session session, const CommandSpec *spec) except -1
cdef int note_command(Session session, const CommandSpec *spec, const char *raw) except -1
