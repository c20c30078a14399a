"""Makes the reactor's epoll set the only place where a worker sleeps.

A shard does the same with its scheduler's set; either is a `Poller`.

A reactor that is nested in uvloop costs two epoll_wait calls for each wake-up. `FusedLoop` inverts
the nesting. Just before libuv would sleep, a prepare handle takes over and serves clients and
shards from the reactor's set, which also holds libuv's descriptor. It hands control back as soon as
uvloop has a callback, a timer or an event, so neither side can starve the other.

uvloop exposes its uv_loop_t for such uses but ships no headers, so libuv's public functions are
looked up at run time.
"""

import ctypes
import os
import select

import uvloop.loop

from cpython.pycapsule cimport PyCapsule_GetPointer
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.errno cimport EINTR, errno
from libc.stdint cimport int64_t, uintptr_t
from libc.stdlib cimport calloc, free

from protocol.native cimport CLOCK_MONOTONIC, clock_ns, unlikely
from sessions.net.poller cimport EVENTS_MAX, Poller, epoll_event, epoll_wait

cdef enum:
    UV_VERSION_MIN = 0x012D00   # 1.45: uv_backend_timeout is 0 while watchers await registration
    UV_CHECK = 2                # values of uv_handle_type
    UV_IDLE = 6
    UV_PREPARE = 9
    POLL_INTERVAL_NS = 50_000   # while uvloop is busy, the reactor is polled no more often
    SPIN_NS_MAX = 1_000_000
    SPIN_CREDIT_MAX = 8         # spins that may fail in a row
    SPIN_REWARD = 2             # so spinning continues while a third of the spins find an event
    SPIN_PROBE_INTERVAL = 61    # without credit, one wait in so many still spins

ctypedef struct Handle:         # the public fields at the start of uv_handle_t
    void *data
    void *loop
    int type

ctypedef void (*Callback)(Handle *) noexcept nogil
ctypedef void (*Visitor)(Handle *, void *) noexcept nogil
ctypedef int (*Query)(void *) noexcept nogil
ctypedef void (*Update)(void *) noexcept nogil
ctypedef size_t (*HandleSize)(int) noexcept nogil
ctypedef int (*Init)(void *, Handle *) noexcept nogil
ctypedef int (*Start)(Handle *, Callback) noexcept nogil
ctypedef void (*Close)(Handle *, Callback) noexcept nogil
ctypedef void (*Walk)(void *, Visitor, void *) noexcept nogil

cdef struct Libuv:
    Query backend_fd
    Query backend_timeout
    Query is_active
    Query idle_stop
    Update update_time
    HandleSize handle_size
    Init idle_init
    Init prepare_init
    Start idle_start
    Start prepare_start
    Close close
    Walk walk


class Unsupported(Exception):
    """This build of uvloop does not give access to a suitable libuv."""


cdef void *find(library, str name) except NULL:
    return <void *><uintptr_t>ctypes.cast(getattr(library, name), ctypes.c_void_p).value


cdef int load_libuv(Libuv *uv) except -1:
    library = ctypes.CDLL(uvloop.loop.__file__)
    if library.uv_version() < UV_VERSION_MIN:
        raise Unsupported("libuv is older than 1.45")
    uv.backend_fd = <Query>find(library, "uv_backend_fd")
    uv.backend_timeout = <Query>find(library, "uv_backend_timeout")
    uv.is_active = <Query>find(library, "uv_is_active")
    uv.idle_stop = <Query>find(library, "uv_idle_stop")
    uv.update_time = <Update>find(library, "uv_update_time")
    uv.handle_size = <HandleSize>find(library, "uv_handle_size")
    uv.idle_init = <Init>find(library, "uv_idle_init")
    uv.prepare_init = <Init>find(library, "uv_prepare_init")
    uv.idle_start = <Start>find(library, "uv_idle_start")
    uv.prepare_start = <Start>find(library, "uv_prepare_start")
    uv.close = <Close>find(library, "uv_close")
    uv.walk = <Walk>find(library, "uv_walk")
    return 0


cdef void note_check_handle(Handle *handle, void *found) noexcept nogil:
    if handle.type == UV_CHECK:
        (<Handle **>found)[0] = handle


cdef void do_nothing(Handle *handle) noexcept nogil:
    pass


cdef void free_handle(Handle *handle) noexcept nogil:
    free(handle)


cdef void before_sleep(Handle *handle) noexcept with gil:
    cdef FusedLoop fused = <FusedLoop>handle.data
    fused.uv.idle_stop(fused.idle)
    try:
        fused.serve()
    except BaseException as error:
        fused.loop.call_exception_handler(
            {"message": "Exception in the reactor", "exception": error, "handle": fused})
    fused.uv.idle_start(fused.idle, do_nothing)


cdef class FusedLoop:
    """Runs a reactor whenever a uvloop loop is running, until `close`. Raises Unsupported."""

    cdef Libuv uv
    cdef object loop
    cdef void *uv_loop
    cdef Poller reactor
    cdef Handle *prepare
    cdef Handle *idle           # active while libuv has control, so that its poll never blocks
    cdef Handle *check          # uvloop's own; active while a transport has deferred a write
    cdef bint loop_has_events
    cdef int64_t polled_ns
    cdef int64_t spin_ns
    cdef int spin_credit
    cdef int waits_without_spin
    cdef readonly int64_t spins

    def __init__(self, loop, Poller reactor not None):
        try:
            load_libuv(&self.uv)
            self.uv_loop = PyCapsule_GetPointer(uvloop.loop.libuv_get_loop_t_ptr(loop), NULL)
        except (AttributeError, OSError) as error:
            raise Unsupported(str(error)) from None
        self.loop = loop
        self.reactor = reactor
        self.uv.walk(self.uv_loop, note_check_handle, &self.check)
        reactor.watch(self.uv.backend_fd(self.uv_loop), select.EPOLLIN, self._on_loop_event)
        self.idle = self._new_handle(UV_IDLE, self.uv.idle_init)
        self.prepare = self._new_handle(UV_PREPARE, self.uv.prepare_init)
        Py_INCREF(self)         # owned by the prepare handle
        self.uv.prepare_start(self.prepare, before_sleep)

    def close(self):
        """Detach from the loop. Call it while the loop is stopped, and before closing that."""
        if self.prepare != NULL:
            self.reactor.unwatch(self.uv.backend_fd(self.uv_loop))
            self.uv.close(self.prepare, free_handle)
            self.uv.close(self.idle, free_handle)
            self.prepare = self.idle = NULL
            Py_DECREF(self)

    def set_spin(self, int64_t microseconds):
        """Busy-poll for up to this long (1 ms at most) before sleeping, while that pays off."""
        self.spin_ns = min(microseconds * 1000, <int64_t>SPIN_NS_MAX)
        self.spin_credit = SPIN_CREDIT_MAX

    def _on_loop_event(self):
        self.loop_has_events = True

    cdef Handle *_new_handle(self, int type, Init init) except NULL:
        cdef Handle *handle = <Handle *>calloc(1, self.uv.handle_size(type))
        if handle == NULL:
            raise MemoryError()
        init(self.uv_loop, handle)
        handle.data = <void *>self
        return handle

    cdef int serve(self) except -1:
        """Serve the reactor until uvloop has something to do."""
        cdef epoll_event events[EVENTS_MAX]
        cdef int count, timeout_ms = self._timeout_ms()
        if timeout_ms == 0 and clock_ns(CLOCK_MONOTONIC) - self.polled_ns < POLL_INTERVAL_NS:
            return 0
        self.loop_has_events = False
        while True:
            with nogil:
                count = self._wait(events, timeout_ms)
            if unlikely(count < 0):
                break           # uvloop runs Python's signal handlers
            if count:
                self.uv.update_time(self.uv_loop)   # new timers count from now
                self.reactor.serve(events, count)
            timeout_ms = self._timeout_ms()
            if timeout_ms == 0 or self.loop_has_events:
                break
        self.polled_ns = clock_ns(CLOCK_MONOTONIC)
        return 0

    cdef int _timeout_ms(self) noexcept:
        """How long uvloop can wait; -1: indefinitely."""
        if unlikely(self.check != NULL and self.uv.is_active(self.check)):
            return 0
        self.uv.update_time(self.uv_loop)
        return self.uv.backend_timeout(self.uv_loop)

    cdef int _wait(self, epoll_event *events, int timeout_ms) except -2 nogil:
        """The number of events; -1 if a signal arrived."""
        cdef int count = 0
        if unlikely(self.spin_ns > 0) and timeout_ms != 0:
            count = self._spin(events)
        if count == 0:
            count = epoll_wait(self.reactor.epoll_fd, events, EVENTS_MAX, timeout_ms)
        cdef int code = errno
        if unlikely(count < 0) and code != EINTR:
            with gil:
                raise OSError(code, os.strerror(code))
        return count

    cdef int _spin(self, epoll_event *events) noexcept nogil:
        cdef int count = 0
        if self.spin_credit == 0:
            self.waits_without_spin += 1
            if self.waits_without_spin < SPIN_PROBE_INTERVAL:
                return 0
            self.waits_without_spin = 0
        self.spins += 1
        cdef int64_t deadline = clock_ns(CLOCK_MONOTONIC) + self.spin_ns
        while count == 0 and clock_ns(CLOCK_MONOTONIC) < deadline:
            count = epoll_wait(self.reactor.epoll_fd, events, EVENTS_MAX, 0)
        if count:
            self.spin_credit = min(self.spin_credit + SPIN_REWARD, <int>SPIN_CREDIT_MAX)
        elif self.spin_credit:
            self.spin_credit -= 1
        return count
