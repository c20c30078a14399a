"""Where out-of-band output goes among the replies: messages, invalidations and MONITOR lines."""

from libc.stdint cimport int32_t

from sessions.buffers.output cimport Output
from sessions.core.replies cimport ClientOutput

cdef class ClientPushes(ClientOutput):
    # Queue a push, given in two pieces, behind every read that this shard (-1: any) has answered.
    cdef int push_after_reads(self, int32_t shard, const char *head, size_t n, const char *rest,
                              size_t m) except -1
    cdef Output *push_output(self, int32_t shard) noexcept
    cdef int _release_pushes(self) except -1
    cdef int release_after_barrier(self) except -1
