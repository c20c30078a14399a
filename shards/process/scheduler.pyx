"""Runs the executor from the event loop: on input, for leftover work, and on timeouts."""

import time

cimport cython
from libc.stdint cimport int64_t, uint32_t

from shards.execution.batch.executor cimport Executor


@cython.final
cdef class Scheduler:
    """Whoever may have unblocked commands outside a batch calls `serve_more` afterwards."""

    cdef object loop
    cdef readonly Executor executor
    cdef public int64_t commands_at_once   # the most that one wake-up has brought
    cdef bint serve_due                     # a call of `serve_ready` is scheduled
    cdef object deadline_timer              # of commands that wait; or None

    def __init__(self, loop, Executor executor not None):
        self.loop = loop
        self.executor = executor
        self.executor.serving.on_deadline = self._await_deadline

    def wake(self, uint32_t link):
        """A main link is readable. All links that are ready together are served in one pass."""
        self.executor.wake(link)
        self._serve_soon()

    def wake_bulk(self, uint32_t link):
        self.executor.wake_bulk(link)
        self._serve_soon()

    def serve_all(self):
        self.executor.serve_all()
        self.serve_more()

    cpdef serve_more(self):
        if self.executor.has_more:
            self._serve_soon()

    cdef int _serve_soon(self) except -1:
        if not self.serve_due:
            self.serve_due = True
            self.loop.call_soon(self.serve_ready)
        return 0

    def serve_ready(self):
        cdef int64_t before = self.executor.runner.commands_processed
        self.serve_due = False
        self.executor.serve_ready()
        self.commands_at_once = max(
            self.commands_at_once, <int64_t>self.executor.runner.commands_processed - before)
        self.serve_more()

    def _await_deadline(self):
        """Wake up when the first of those that wait has waited long enough."""
        if self.deadline_timer is not None:
            self.deadline_timer.cancel()
        # Its time is up once the clock is beyond it.
        until_ms = self.executor.serving.blocking.deadline_ms + 1 - time.monotonic() * 1000
        self.deadline_timer = self.loop.call_later(max(until_ms, 0.0) / 1000, self._expire_waiters)

    def _expire_waiters(self):
        self.deadline_timer = None
        if self.executor.expire_waiters():
            self._await_deadline()
        self.serve_more()
