"""Limits the unsent output in one process's sockets, for which the kernel charges the container.

Under a budget, a socket accepts only a few kilobytes beyond those in flight. When it is full, the
reactor writes more between `begin_write` and `end_write`, as long as the budget lasts. So idle
connections reserve nothing. The rest of a backlog stays in the process, where subscribers share it.
"""

from libc.stdint cimport int64_t

from sessions.core.session cimport Session

cdef class SendBudget:
    cdef readonly int64_t size      # 0: no limit
    cdef readonly int64_t used      # the sum of `charges`
    cdef dict charges               # session whose socket has been full -> its bytes, as last seen

    # Apply the current limit to a socket.
    cdef void limit(self, Session session) noexcept
    # Return how much more the socket may take. Unless that is 0, call `end_write` afterwards.
    cdef int64_t begin_write(self, Session session) except -1
    cdef int end_write(self, Session session) except -1
    cdef int forget(self, Session session) except -1
    # Set the size and measure the sockets again. Return the sessions that can now write more,
    # shortest backlog first. O(charges log charges), plus O(sessions) if the limit begins or ends.
    cdef list review(self, int64_t size, list sessions)
