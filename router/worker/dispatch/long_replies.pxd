"""Merges the shards' streams of a long read (strategies.LongRead) into the client's reply.

Each piece of a stream is freed once it has been read, so the reply is never in memory twice.
"""

from sessions.buffers.output cimport Output

cdef class LongReply:
    cdef object strategy
    cdef list streams
    cdef bytes header
    cdef Output elements
    cdef size_t size            # of `elements`
    cdef size_t limit           # the client's hard output limit, which ends the merge; 0: none

    # Take over a shard's complete reply, and return its size.
    cdef size_t add(self, Output *output) except? 0
    # Returns an error message, or None. It may pause at checkpoints (protocol/checkpoints).
    cdef bytes merge(self, list args, int resp)
    cdef int move_to(self, Output *output) except -1
