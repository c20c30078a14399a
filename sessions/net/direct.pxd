"""Writes a large reply to its client's socket from where it was received, without a copy."""

from sessions.core.session cimport Session

cdef enum:
    DIRECT_BYTES_MIN = 12 << 10     # copying less is cheaper than giving it a write of its own

# Send bytes that would be appended to the session's own output. Returns how many were sent, which
# is 0 if they must not go yet. The caller appends the rest, and marks the session as dirty.
cdef size_t send_directly(Session session, const char *data, size_t n) noexcept
