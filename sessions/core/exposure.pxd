"""Whether a session's output may reveal the dataset, so that sessions/net/held must check it.

The flags share `ClientState.interest` with the driver's epoll events, which use its low bits.
"""

from libc.stdint cimport uint32_t

from sessions.core.state cimport ClientState

cdef enum Exposure:
    EXPOSED_BY_REPLY = 1 << 16
    EXPOSED_BY_PUSH = 1 << 17
    EXPOSED = (1 << 16) | (1 << 17)


cdef inline void expose(ClientState session, uint32_t how) noexcept:
    session.interest |= how


cdef inline uint32_t exposure(ClientState session) noexcept:
    return session.interest & <uint32_t>EXPOSED


cdef inline void clear_exposure(ClientState session) noexcept:
    session.interest &= ~<uint32_t>EXPOSED


cdef inline uint32_t armed_events(ClientState session) noexcept:
    return session.interest & ~<uint32_t>EXPOSED
