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
    INPUT_KINDS = 2
    SPIN_DEBT_MAX = 24          # a spin that finds an event pays off 1
    SPIN_PENALTY = 3            # so spinning continues while three spins in four find one
    SPIN_PROBE_INTERVAL = 61    # at that limit, one wait in so many still spins
    POLL_NS_MIN = 50            # bounds the polls of a spin, even if the clock stands still
    PREEMPTED_NS_MIN = 25_000   # if one poll takes longer, something else needs this CPU

cdef struct Record:             # of the spins for one kind of input
    int debt
    int skipped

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
    cdef Record records[INPUT_KINDS]
    cdef object expects_input
    cdef readonly int64_t spins
    cdef int64_t woke_ns
    cdef int64_t busy_ns, spun_ns

    def __init__(self, loop, Poller reactor not None):
        try:
            load_libuv(&self.uv)
            self.uv_loop = PyCapsule_GetPointer(uvloop.loop.libuv_get_loop_t_ptr(loop), NULL)
        except (AttributeError, OSError) as error:
            raise Unsupported(str(error)) from None
        self.loop = loop
        self.woke_ns = clock_ns(CLOCK_MONOTONIC)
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

    def set_spin(self, int64_t microseconds, expects_input=None):
        """Busy-poll for up to this long (1 ms at most) before sleeping, while that pays off.

        `expects_input()` returns 0 to sleep at once, or else the kind of input (1 or 2). Each kind
        has to pay off by itself.
        """
        self.spin_ns = min(microseconds * 1000, <int64_t>SPIN_NS_MAX)
        self.expects_input = expects_input

    def statistics(self):
        """The time since the start that was spent on anything but waiting, and on busy-polling."""
        return {"busy_us": self.busy_ns // 1000, "spin_us": self.spun_ns // 1000}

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
        cdef Record *record
        cdef int count, timeout_ms = self._timeout_ms()
        if timeout_ms == 0 and clock_ns(CLOCK_MONOTONIC) - self.polled_ns < POLL_INTERVAL_NS:
            return 0
        self.loop_has_events = False
        while True:
            record = self._spin_record() if timeout_ms else NULL
            with nogil:
                count = self._wait(events, self._until_due_ms(timeout_ms), record)
            if unlikely(count < 0):
                break           # uvloop runs Python's signal handlers
            if count or self.reactor.due_ns:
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

    cdef int _until_due_ms(self, int timeout_ms) noexcept nogil:
        """Shorten a timeout to the reactor's deadline."""
        if self.reactor.due_ns == 0:
            return timeout_ms
        cdef int64_t left_ns = max(self.reactor.due_ns - clock_ns(CLOCK_MONOTONIC), <int64_t>0)
        cdef int left_ms = <int>((left_ns + 999_999) // 1_000_000)
        return timeout_ms if 0 <= timeout_ms < left_ms else left_ms

    cdef int _wait(self, epoll_event *events, int timeout_ms, Record *record) except -2 nogil:
        """The number of events; -1 if a signal arrived."""
        cdef int64_t now_ns = clock_ns(CLOCK_MONOTONIC)
        self.busy_ns += now_ns - self.woke_ns
        cdef int count = 0 if record == NULL else self._spin(events, now_ns, record)
        if count == 0:
            count = epoll_wait(self.reactor.epoll_fd, events, EVENTS_MAX, timeout_ms)
        cdef int code = errno
        self.woke_ns = clock_ns(CLOCK_MONOTONIC) if timeout_ms else now_ns
        if unlikely(count < 0) and code != EINTR:
            with gil:
                raise OSError(code, os.strerror(code))
        return count

    cdef Record *_spin_record(self) except? NULL:
        """That of the input to poll for; NULL: sleep at once."""
        if self.spin_ns == 0:
            return NULL
        cdef int kind = 1 if self.expects_input is None else self.expects_input()
        if not 0 < kind <= INPUT_KINDS:
            return NULL
        cdef Record *record = &self.records[kind - 1]
        if record.debt == SPIN_DEBT_MAX:
            record.skipped += 1
            if record.skipped < SPIN_PROBE_INTERVAL:
                return NULL
            record.skipped = 0
        return record

    cdef int _spin(self, epoll_event *events, int64_t began_ns, Record *record) noexcept nogil:
        """Poll until there is an event or the time is up. Being preempted counts as a failure."""
        cdef int count = epoll_wait(self.reactor.epoll_fd, events, EVENTS_MAX, 0)
        if count:
            return count        # it would not have slept either
        cdef int64_t before_ns = began_ns, now_ns = began_ns
        cdef bint was_preempted = False
        for _ in range(self.spin_ns // POLL_NS_MIN):
            count = epoll_wait(self.reactor.epoll_fd, events, EVENTS_MAX, 0)
            before_ns, now_ns = now_ns, clock_ns(CLOCK_MONOTONIC)
            was_preempted = now_ns - before_ns > PREEMPTED_NS_MIN
            if count or was_preempted or now_ns - began_ns >= self.spin_ns:
                break
        self.spins += 1
        self.spun_ns += (before_ns if was_preempted else now_ns) - began_ns
        if count and not was_preempted:
            record.debt = max(record.debt - 1, 0)
        else:
            record.debt = min(record.debt + <int>SPIN_PENALTY, <int>SPIN_DEBT_MAX)
        return count
