"""Clients that wait for room in the worker's intent log.

Taking locks instead would cost the most when the server is busiest. But the log is a ring, which a
write that waits for a slow shard keeps full. Clients therefore wait only while its tail advances.
"""

from libc.stdint cimport uint32_t, uint64_t

from router.worker.dispatch.batches cimport Batches
from sessions.core.session cimport Session

cdef enum Room:
    ROOM_NONE                   # the request has to take locks
    ROOM_NOW
    ROOM_LATER                  # the client is resumed then

cdef class JournalQueue:
    cdef Batches batches
    cdef object waiting         # deque of sessions
    cdef Session resumed        # it may pass those; or None
    cdef bint has_timer
    cdef uint64_t stalled_tail  # the log's tail when it last stood still

    # The Room for a request with so many bytes and entries.
    cdef int find_room(self, Session session, size_t size, uint32_t entries) except -1
    cdef int wake(self) except -1
