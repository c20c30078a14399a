"""One replica, as the replicator sees it: on its own socket, or through a worker's relay."""

from libc.stdint cimport int64_t

cdef class Replica:
    cdef object _owner
    cdef object _history
    cdef object _transport
    cdef object _worker
    cdef object _scanner
    cdef object _direct_input           # or None
    cdef bytes _unread
    cdef readonly object request
    cdef public str state
    cdef readonly bint closed
    cdef public bint receives_rdb       # once it has begun, a keep-alive newline would corrupt it
    cdef bint streams
    cdef public object cursor           # the offset sent so far; None: it needs no backlog
    cdef int64_t acked, fsynced
    cdef readonly double connected_at
    cdef double acked_at
    cdef readonly object full_since     # when the socket took no more, or None
    cdef int64_t written_bytes          # to the transport
    cdef int64_t flushed_bytes          # to the socket, as of `flushed_at`
    cdef double flushed_at
    cdef public object over_soft_since

    cpdef send(self, bytes data)
    cdef int _handle(self, list args) except -1
