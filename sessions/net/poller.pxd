"""An epoll set that a process can sleep in (fused_loop.pyx), or nest in its event loop.

An event whose tag has its lowest bit set belongs to `watch`. Subclasses define all other tags.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t

cdef extern from "sys/epoll.h" nogil:
    ctypedef union epoll_data_t:
        void *ptr
        int fd
        uint64_t u64
    struct epoll_event:
        uint32_t events
        epoll_data_t data
    int epoll_wait(int, epoll_event *, int, int)

cdef enum:
    EVENTS_MAX = 512

cdef class Poller:
    cdef int epoll_fd
    cdef dict watchers          # fd -> callback
    cdef readonly int64_t due_ns    # CLOCK_MONOTONIC: call `serve` then, even without events; or 0
    # Handle events that the caller has just taken from the set. `count` may be 0 or negative.
    cdef int serve(self, const epoll_event *events, int count) except -1
    cdef int call_watcher(self, uint64_t tag) except -1
