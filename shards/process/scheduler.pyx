"""Runs the executor from the event loop: on input, for leftover work, and on timeouts.

The shard sleeps in the scheduler's epoll set, which holds its links (sessions/net/fused_loop).
"""

import select
import time
from functools import partial

from actors.ipc.zmtp import ZmtpLink

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from sessions.net.poller cimport Poller, epoll_event
from shards.execution.batch.executor cimport Executor


@cython.final
cdef class Scheduler(Poller):
    """Whoever may have unblocked commands outside a batch calls `serve_more` afterwards."""

    cdef object loop
    cdef readonly Executor executor
    cdef public int64_t commands_at_once   # the most that one wake-up has brought
    cdef readonly uint64_t messages         # taken from the links since the start
    cdef uint64_t activity                  # at the last `was_active`
    cdef bint serve_due                     # `_serve_due` is scheduled
    cdef object deadline_timer              # of commands that wait; or None

    def __init__(self, loop, Executor executor not None):
        self.loop = loop
        self.executor = executor
        self.executor.serving.on_deadline = self._await_deadline

    def add_links(self, main, bulk, uint32_t number):
        """Serve a peer's links whenever they are readable."""
        cdef object executor = self.executor    # for its Python methods
        if isinstance(main, ZmtpLink):
            main.join(self.epoll_fd, <uint64_t>number << 1)
        else:
            self.watch(main.fileno(), select.EPOLLIN, partial(executor.wake, number))
        self.watch(bulk.fileno(), select.EPOLLIN, partial(executor.wake_bulk, number))

    def remove_links(self, main, bulk):
        """Call this before closing them."""
        if not isinstance(main, ZmtpLink):
            self.unwatch(main.fileno())
        self.unwatch(bulk.fileno())

    cdef int serve(self, const epoll_event *events, int count) except -1:
        """Serve all links that are readable in one pass, so that they share an AOF write."""
        cdef int i
        for i in range(count):
            if events[i].data.u64 & 1:
                self.call_watcher(events[i].data.u64)
            else:
                self.executor.wake(<uint32_t>(events[i].data.u64 >> 1))
        self.serve_ready()
        return 0

    def wake(self, uint32_t link):
        """Read a peer's links soon, although neither may be readable."""
        self.executor.wake(link)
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
            self.loop.call_soon(self._serve_due)
        return 0

    def _serve_due(self):
        self.serve_due = False
        self.serve_ready()

    cpdef serve_ready(self):
        cdef int64_t before = self.executor.runner.commands_processed
        self.messages += self.executor.serve_ready()
        self.commands_at_once = max(
            self.commands_at_once, <int64_t>self.executor.runner.commands_processed - before)
        self.serve_more()

    def was_active(self):
        """Whether messages or commands have been served since the last call."""
        cdef uint64_t before = self.activity
        self.activity = self.messages + self.executor.runner.commands_processed
        return self.activity != before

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
