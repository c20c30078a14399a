"""A very large reply crosses the bulk link in pieces, so that it is never whole in two processes.

Its last piece is larger than the others. Only that one counts towards backpressure, or a single
reply would stall all clients of its worker.
"""

from protocol.envelope cimport bulk_counted
from protocol.native_knobs cimport Knob

cdef Knob PIECE_BYTES


cdef inline size_t unread_bytes(size_t n) noexcept nogil:
    """What a shard's message of n bytes on the bulk link counts for."""
    return 0 if n == PIECE_BYTES.value else bulk_counted(n)
