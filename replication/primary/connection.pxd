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
    cdef bint is_fetching               # its next bytes are being read from a spill file
    cdef public object cursor           # the offset sent so far; None: it needs no backlog
    cdef int64_t acked, fsynced
    # For replication/primary/confirmer:
    cdef readonly int64_t received      # at least `acked`; it will apply this much
    cdef int64_t input_us               # by its clock, its last input; 0: it sends no receipts
    cdef int64_t seen_input_us          # the same, as of `heard_us`
    cdef int64_t heard_us               # by our clock, it has had input since; 0: unknown
    cdef int64_t probe_offset, probe_us     # the stream reached this offset after this time
    cdef readonly double receipt_at
    cdef readonly double connected_at
    cdef double acked_at
    cdef readonly object full_since     # when the socket took no more, or None
    cdef int64_t written_bytes          # to the transport
    cdef int64_t flushed_bytes          # to the socket, as of `flushed_at`
    cdef double flushed_at
    cdef public object over_soft_since

    cpdef send(self, bytes data)
    cdef int _handle(self, list args) except -1
