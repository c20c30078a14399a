"""Clients that wait for room in the intent log; see journal_queue.pxd."""

from collections import deque

cimport cython
from libc.stdint cimport UINT64_MAX, uint32_t, uint64_t

from persistence.commit.journal cimport Entry, Journal
from protocol.native cimport likely
from sessions.core.session cimport STATE_CLOSED, STATE_SHARD_FULL

STALL_SECONDS = 0.05

cdef enum:
    AWAITED_FRACTION = 8        # a request that needs more of the log does not wait for it


cdef inline bint is_stalled(JournalQueue queue) noexcept:
    return queue.batches.journal.tail[0] == queue.stalled_tail


@cython.final
cdef class JournalQueue:
    def __cinit__(self, Batches batches not None):
        self.batches = batches
        self.waiting = deque()
        self.stalled_tail = UINT64_MAX

    cdef int find_room(self, Session session, size_t size, uint32_t entries) except -1:
        cdef Journal journal = self.batches.journal
        if journal is None:
            return ROOM_NONE
        if likely(journal.has_room(size, entries)):
            if likely(not self.has_timer) or session is self.resumed or not self.waiting:
                return ROOM_NOW
        elif (is_stalled(self)
              or size + 2 * entries * sizeof(Entry) > journal.size // AWAITED_FRACTION):
            return ROOM_NONE
        session.state |= STATE_SHARD_FULL
        self.waiting.append(session)
        if not self.has_timer:
            self._start_timer()
        return ROOM_LATER

    cdef int wake(self) except -1:
        cdef Journal journal = self.batches.journal
        cdef Session session
        while self.has_timer and self.waiting and (
                journal.has_room(journal.size // AWAITED_FRACTION, 0) or is_stalled(self)):
            self.resumed = session = self.waiting.popleft()
            if not session.state & STATE_CLOSED:
                session.state &= ~STATE_SHARD_FULL
                session.resume()
        self.resumed = None
        return 0

    def _start_timer(self) -> None:
        self.has_timer = True
        self.batches.host.loop.call_later(
            STALL_SECONDS, self._check_progress, self.batches.journal.tail[0])

    def _check_progress(self, uint64_t tail) -> None:
        self.stalled_tail = tail    # which has no effect if the tail has moved on
        self.wake()
        self.has_timer = False
        if self.waiting:
            self._start_timer()
        self.batches.host.schedule_flush()
