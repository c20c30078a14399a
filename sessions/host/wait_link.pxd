"""The link for WAIT, WAITAOF and held replies, from a process with clients to the replicator."""

from libc.stdint cimport int64_t

cdef enum:
    ENDED = -1                  # in a request, the client's wait; in an answer, the history
    # The id of messages about held replies. A request's `replicas` is the worker's index, and an
    # answer's says whether the lease or the number of replicas has changed.
    HOLDER = -1

cdef struct WaitMessage:
    int64_t id
    int64_t replicas            # wanted in a request, reached in an answer; or ENDED
    int64_t fsynced             # whether it is WAITAOF

cdef class WaitLink:
    cdef object transport       # None: not connected
    cdef bytes partial
    cdef list corked            # messages that `uncork` will send; None: they go at once

    cdef int send(self, int64_t id, int64_t replicas, bint fsynced) except -1
    cdef int cork(self) except -1
    cdef int uncork(self) except -1
    cdef int received(self, const WaitMessage *messages, size_t count) except -1
