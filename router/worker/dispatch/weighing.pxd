"""Applies maxmemory-clients as replies arrive, also to those that are partial or out of order."""

from sessions.core.session cimport Session

cdef enum:
    WEIGHED_BYTES_MIN = 64 << 10    # of replies to one client


cdef inline int weigh_reply(Session session, size_t size) except -1:
    """Note `size` more bytes for a client, which may be evicted."""
    session.unchecked += size
    if session.unchecked >= WEIGHED_BYTES_MIN and session.id:
        session.unchecked = 0
        session.weigh()
    return 0
