"""The base of a process's native event loop; see poller.pxd."""

from libc.errno cimport errno
from libc.stdint cimport uint32_t, uint64_t
from posix.unistd cimport close

cdef extern from "sys/epoll.h" nogil:
    int epoll_create1(int)
    int epoll_ctl(int, int, int, epoll_event *)
    int EPOLL_CTL_ADD
    int EPOLL_CTL_DEL
    int EPOLL_CLOEXEC


cdef class Poller:
    """Owns an epoll set. Raises OSError."""

    def __cinit__(self, *args, **kwargs):
        self.watchers = {}
        self.epoll_fd = epoll_create1(EPOLL_CLOEXEC)
        if self.epoll_fd < 0:
            raise OSError(errno, "epoll_create1")

    def __dealloc__(self):
        if self.epoll_fd >= 0:
            close(self.epoll_fd)

    def fileno(self):
        return self.epoll_fd

    def watch(self, int fd, uint32_t events, callback):
        """Call `callback()` in each tick in which epoll reports these events."""
        cdef epoll_event event
        event.events = events
        event.data.u64 = (<uint64_t>fd << 1) | 1
        if epoll_ctl(self.epoll_fd, EPOLL_CTL_ADD, fd, &event) < 0:
            raise OSError(errno, "epoll_ctl")
        self.watchers[fd] = callback

    def unwatch(self, int fd):
        epoll_ctl(self.epoll_fd, EPOLL_CTL_DEL, fd, NULL)
        del self.watchers[fd]

    def tick(self):
        """Do all that can be done now, without waiting."""
        cdef epoll_event events[EVENTS_MAX]
        self.serve(events, epoll_wait(self.epoll_fd, events, EVENTS_MAX, 0))

    cdef int serve(self, const epoll_event *events, int count) except -1:
        raise NotImplementedError

    cdef int call_watcher(self, uint64_t tag) except -1:
        callback = self.watchers.get(tag >> 1)
        if callback is not None:
            callback()
        return 0
