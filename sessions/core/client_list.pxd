"""What CLIENT LIST reports about a session, and its share of maxmemory-clients."""

from sessions.core.state cimport ClientState

cdef enum:
    OUTPUT_FREE_BYTES = 16384   # exempt from output limits, like redis-server's static buffer

cdef class ClientListEntry(ClientState):
    cdef size_t unsent(self) noexcept
    cdef size_t memory(self)
    cdef int weigh(self) except -1
    cdef size_t trim(self) noexcept
    cdef size_t _buffers(self) noexcept
