"""The checks before a command runs: AUTH, ACLs, redirection, pauses and the state of the server."""

from libc.stdint cimport uint32_t

from protocol.table cimport CommandSpec
from sessions.acl.permissions cimport PERMITTED
from sessions.core.session cimport Session
from sessions.core.state cimport ATTENTION_ACL, ATTENTION_SCRIPT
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


cdef inline bint may_pipeline(Session session) noexcept:
    """Whether admitting a permitted command leaves no trace, so that it can be parsed again."""
    return not session.attention & ~<uint32_t>(ATTENTION_SCRIPT | ATTENTION_ACL)


cdef inline bint is_permitted(Session session, const CommandSpec *spec, const char *raw) except -1:
    """Whether the ACL certainly allows the scanned command. A denial is not logged."""
    cdef uint32_t at = 0
    return not session.attention & ATTENTION_ACL or (
        not spec.incomplete and session.permissions.check(
            spec, raw, session.rules.scan.spans, session.rules.scan.argc, &at) == PERMITTED)
