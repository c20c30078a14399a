"""MULTI, EXEC and WATCH, up to the point where the dispatcher takes over."""

from protocol.table cimport CommandSpec
from sessions.core.session cimport Session

cdef int queue_command(Session session, const CommandSpec *spec, const char *raw,
                       size_t length) except -1
cdef int host_command(Session session, const CommandSpec *spec, const char *raw) except -1
