"""See send_budget.pxd."""

cimport cython
from libc.stdint cimport int64_t

from sessions.buffers.output cimport output_bytes, output_empty
from sessions.core.session cimport CLASS_REPLICA, Session
from sessions.net.socket_buffers cimport limit_unsent, socket_bytes

cdef enum:
    UNSENT_BYTES = 16 << 10     # that any socket accepts


cdef inline bint has_own_socket(Session session) noexcept:
    """A replica's socket belongs to the replicator."""
    return session.fd >= 0 and session.output_class != CLASS_REPLICA


def _backlog_bytes(Session session):
    return output_bytes(&session.output)


cdef int64_t charge(SendBudget budget, Session session) except -1:
    cdef int64_t size = socket_bytes(session.fd) if has_own_socket(session) else 0
    budget.used += size - <int64_t>budget.charges.get(session, 0)
    budget.charges[session] = size
    return size


@cython.final
cdef class SendBudget:
    def __cinit__(self):
        self.charges = {}

    cdef void limit(self, Session session) noexcept:
        if has_own_socket(session):
            limit_unsent(session.fd, UNSENT_BYTES if self.size else 0)

    cdef int64_t begin_write(self, Session session) except -1:
        if not has_own_socket(session):
            return 0
        if session not in self.charges:
            charge(self, session)
        if self.used >= self.size:
            return 0
        limit_unsent(session.fd, 0)
        return self.size - self.used

    cdef int end_write(self, Session session) except -1:
        if has_own_socket(session):
            self.limit(session)
            charge(self, session)
        return 0

    cdef int forget(self, Session session) except -1:
        self.used -= self.charges.pop(session, 0)
        return 0

    cdef list review(self, int64_t size, list sessions):
        cdef Session session
        cdef list behind = []
        cdef bint is_switched = (size == 0) != (self.size == 0)
        self.size = size
        for session in sessions if is_switched else ():
            if session is not None:
                self.limit(session)
                self.charges.setdefault(session, 0)
        for session in list(self.charges):
            if not size or charge(self, session) == 0:
                self.forget(session)
            elif not output_empty(&session.output):
                behind.append(session)
        return sorted(behind, key=_backlog_bytes) if self.used < size else []

    def check(self):
        """Raise AssertionError if an invariant is broken. O(charges)"""
        assert self.used == sum(self.charges.values())
        assert self.size or not self.charges
