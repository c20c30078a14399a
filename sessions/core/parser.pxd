"""The input loop: parse a session's commands and send each to where it runs."""

from sessions.core.session cimport Session

cdef int consume(Session session, const char *data, size_t n, size_t *consumed) except -1
