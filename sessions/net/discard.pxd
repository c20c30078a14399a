"""Refuses a write that is still arriving: its rest is read and discarded, and it gets an error."""

cimport cython
from libc.stdint cimport int32_t

from sessions.core.session cimport Session


@cython.final
cdef class Discard:
    cdef size_t payload_left    # of the current argument, with its CRLF
    cdef size_t arguments_left  # whose header has not ended
    cdef size_t length          # the digits of that header so far
    cdef bint is_done

    # Return how many of these bytes belong to the command. After its last one, queue the error.
    cdef ssize_t skip(self, Session session, const char *data, size_t n) except -1

# The ID of the incomplete command that the session will run next, or -1.
cdef int32_t arriving_command(Session session) except -2
# Drop the incomplete command in the session's input. None: a shortage would not refuse it.
cdef Discard begin_discard(Session session)
