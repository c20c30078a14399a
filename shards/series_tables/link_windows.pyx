"""See link_windows.pxd."""

import mmap

cimport cython
from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t
from posix.signal cimport kill
from posix.unistd cimport getpid

from protocol.native cimport likely, load64

cdef extern from *:
    """
    #define WINDOWS_OR(p, bits) __atomic_or_fetch((p), (bits), __ATOMIC_SEQ_CST)
    #define WINDOWS_AND(p, bits) __atomic_and_fetch((p), (bits), __ATOMIC_SEQ_CST)
    #define WINDOWS_STEP(p) __atomic_add_fetch((p), 1, __ATOMIC_SEQ_CST)
    #define WINDOWS_LOAD(p) __atomic_load_n((p), __ATOMIC_SEQ_CST)
    #define WINDOWS_STORE(p, value) __atomic_store_n((p), (value), __ATOMIC_RELEASE)
    #define WINDOWS_FENCE() __atomic_thread_fence(__ATOMIC_SEQ_CST)
    """
    void set_bits "WINDOWS_OR"(uint64_t *at, uint64_t bits) noexcept nogil
    void keep_bits "WINDOWS_AND"(uint64_t *at, uint64_t bits) noexcept nogil
    void increment "WINDOWS_STEP"(uint64_t *at) noexcept nogil
    uint64_t load "WINDOWS_LOAD"(const uint64_t *at) noexcept nogil
    void store "WINDOWS_STORE"(uint64_t *at, uint64_t value) noexcept nogil
    void fence "WINDOWS_FENCE"() noexcept nogil

cdef enum:
    WORKERS_MAX = 1024
    MASK_BITS = 64              # with more workers, windows are not used
    JOINED_WORDS = 16
    SETS = 1 << 17
    WAYS = 8
    EVERY_KEY = SETS            # the announcement after those of the sets
    ANY_KEY = SETS + 1

cdef struct Worker:             # a cache line
    uint64_t phase              # odd while it has routed commands that it has not sent
    int32_t pid
    char padding[52]

cdef struct Way:                # a torn one matches no key, so there is no lock
    uint64_t first
    uint64_t last
    uint64_t check

cdef struct Shared:
    Worker workers[WORKERS_MAX]
    uint64_t announcers[SETS + 2]   # a bit for each worker
    uint64_t waits              # counts grace periods
    uint64_t joined[JOINED_WORDS]
    uint8_t has_windows
    uint8_t is_crowded
    Way ways[SETS][WAYS]

cdef object mapping = None
cdef Shared *shared = NULL
cdef Worker *own = NULL         # NULL unless this process is a worker
cdef uint64_t own_bit, waits_seen
cdef dict announced = {}        # by this worker: place in `announcers` -> how often


def renew_windows():
    global mapping, shared, own
    cdef Py_buffer view
    fresh = mmap.mmap(-1, sizeof(Shared))
    PyObject_GetBuffer(fresh, &view, PyBUF_WRITABLE)
    shared, mapping, own = <Shared *>view.buf, fresh, NULL
    PyBuffer_Release(&view)


renew_windows()


def join_windows(uint32_t worker):
    global own, own_bit
    cdef uint32_t place
    assert worker < WORKERS_MAX
    own, own_bit = &shared.workers[worker], <uint64_t>1 << worker % MASK_BITS
    own.pid = getpid()
    end_routing()
    set_bits(&shared.joined[worker // MASK_BITS], own_bit)
    if worker >= MASK_BITS:
        shared.is_crowded = True
    elif shared.announcers[<int>ANY_KEY] & own_bit:     # its predecessor has crashed
        for place in range(SETS + 2):
            keep_bits(&shared.announcers[place], ~own_bit)


def has_joined():
    return own != NULL


cdef inline uint64_t mixed(uint64_t word) noexcept nogil:
    word *= <uint64_t>0x9E3779B97F4A7C15
    return word ^ word >> 32


cdef uint64_t key_code(const char *key, size_t n) noexcept nogil:
    cdef uint64_t code = n, word = 0
    while n >= 8:
        code = mixed(code ^ load64(key))
        key += 8
        n -= 8
    while n:
        n -= 1
        word = word << 8 | <uint8_t>key[n]
    return mixed(mixed(code ^ word << 8)) | <uint64_t>1 << 63   # unlike an empty way's


# Windows

cdef inline uint64_t seal(uint64_t first, uint64_t last) noexcept nogil:
    return mixed(mixed(first) + last)


cdef inline Way *find_way(uint64_t code, Window *window) noexcept nogil:
    cdef Way *ways = shared.ways[code % SETS]
    cdef uint32_t i
    for i in range(WAYS):
        window[0] = Window(load(&ways[i].first), load(&ways[i].last))
        if load(&ways[i].check) ^ seal(window.first, window.last) == code:
            return &ways[i]
    return NULL


cdef bint has_windows() noexcept nogil:
    return own != NULL and shared.has_windows and not shared.is_crowded


cdef bint find_window(uint64_t code, Window *window) noexcept nogil:
    return has_windows() and find_way(code, window) != NULL


cdef void forget_window(uint64_t code) noexcept nogil:
    cdef Window window
    cdef Way *way = find_way(code, &window) if shared.has_windows else NULL
    if way != NULL:
        store(&way.check, 0)


cdef void publish_window(uint64_t code, Window window) noexcept nogil:
    cdef Way *ways = shared.ways[code % SETS]
    cdef uint64_t check = code ^ seal(window.first, window.last)
    cdef uint32_t i = 0
    forget_window(code)
    while i < WAYS and load(&ways[i].check):
        i += 1
    if i == WAYS:
        i = mixed(check) % WAYS
        store(&ways[i].check, 0)
    store(&ways[i].first, window.first)
    store(&ways[i].last, window.last)
    store(&ways[i].check, check)
    if not shared.has_windows:
        shared.has_windows = True


# Grace periods

cdef void begin_routing() noexcept nogil:
    if own != NULL and not own.phase & 1:
        increment(&own.phase)
        fence()


cdef void end_routing() noexcept nogil:
    global waits_seen
    if own != NULL and own.phase & 1:
        waits_seen = load(&shared.waits)
        increment(&own.phase)


cdef bint is_flush_awaited() noexcept nogil:
    return own != NULL and own.phase & 1 and load(&shared.waits) != waits_seen


@cython.final
cdef class GracePeriod:
    cdef dict phases            # of the workers that it waits for

    def __cinit__(self):
        cdef uint64_t phase, bits
        cdef uint32_t word, worker
        self.phases = {}
        fence()
        for word in range(JOINED_WORDS):
            bits, worker = load(&shared.joined[word]), word * MASK_BITS
            while bits:
                phase = load(&shared.workers[worker].phase)
                if phase & 1 and &shared.workers[worker] != own:
                    self.phases[worker] = phase
                bits >>= 1
                worker += 1
        if self.phases:
            increment(&shared.waits)

    def has_passed(self):
        cdef const Worker *other
        for worker, phase in self.phases.items():
            other = &shared.workers[<uint32_t>worker]
            if load(&other.phase) == phase and kill(other.pid, 0) == 0:
                return False
        return True


# Announcements

cdef bint is_announced(uint64_t code) noexcept nogil:
    if likely(own == NULL or load(&shared.announcers[<int>ANY_KEY]) == 0):
        return False
    return (load(&shared.announcers[<int>EVERY_KEY]) | load(&shared.announcers[code % SETS])) != 0


@cython.final
cdef class Announcement:
    cdef list places

    def __cinit__(self, keys):
        self.places = [ANY_KEY]
        if keys is None:
            self.places.append(EVERY_KEY)
        else:
            self.places += [key_code(<bytes?>key, len(key)) % SETS for key in keys]
        for place in self.places:
            announced[place] = announced.get(place, 0) + 1
            set_bits(&shared.announcers[<uint32_t>place], own_bit)

    def retract(self):
        while self.places:      # ANY_KEY comes last, so a crash leaves no bit without it
            place = self.places.pop()
            count = announced.pop(place)
            if count > 1:
                announced[place] = count - 1
            else:
                keep_bits(&shared.announcers[<uint32_t>place], ~own_bit)
