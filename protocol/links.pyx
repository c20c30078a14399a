"""See links.pxd."""

import mmap

from protocol.commands import F
from protocol.requests import encode

from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport strncasecmp
from posix.time cimport clock_gettime, timespec
from posix.unistd cimport getpid

from protocol.cross cimport CROSS_NONE
from protocol.native cimport likely, load64
from protocol.table cimport CommandSpec, NativeTable

cdef extern from *:
    """
    #include <pthread.h>
    #include <time.h>
    #ifndef CLOCK_MONOTONIC_COARSE
    #define CLOCK_MONOTONIC_COARSE CLOCK_MONOTONIC
    #endif
    #define LINKS_SET(p, bits) __atomic_or_fetch((p), (bits), __ATOMIC_SEQ_CST)
    """
    const int CLOCK_MONOTONIC_COARSE
    uint8_t set_bits "LINKS_SET"(uint8_t *at, uint8_t bits) noexcept nogil
    int pthread_atfork(void *prepare, void *parent, void (*child)() noexcept nogil)

cdef enum:
    MARK_BYTES = 1 << 20
    WRITERS = 1 << 12
    TICK_SHIFT = 24             # a tick is 2^24 ns
    QUIET_TICKS = 4             # a worker sends a command well within this time
    SEVERAL = 0xFFFF            # in place of a process

cdef struct Writer:             # of the latest append to an unmarked key
    uint32_t tick
    uint32_t process

cdef struct Shared:
    uint8_t has_marks
    uint8_t links_new_keys
    Writer writers[WRITERS]
    uint8_t marks[MARK_BYTES]

cdef uint32_t FLAG_IF_LATEST = F.LINKED_IF_LATEST, FLAG_DENYOOM = F.DENYOOM

cdef object mapping = None
cdef Shared *shared = NULL
cdef uint32_t process


def renew_marks():
    global mapping, shared
    cdef Py_buffer view
    fresh = mmap.mmap(-1, sizeof(Shared))
    PyObject_GetBuffer(fresh, &view, PyBUF_WRITABLE)
    shared, mapping = <Shared *>view.buf, fresh
    PyBuffer_Release(&view)


cdef void note_process() noexcept nogil:
    global process
    process = getpid() % SEVERAL


renew_marks()
note_process()
pthread_atfork(NULL, NULL, note_process)


cdef inline uint32_t hash_of(const char *key, size_t n) noexcept nogil:
    cdef uint64_t code = n, word = 0
    while n >= 8:
        code = (code ^ load64(key)) * <uint64_t>0x9E3779B97F4A7C15
        code ^= code >> 32
        key += 8
        n -= 8
    while n:
        n -= 1
        word = word << 8 | <uint8_t>key[n]
    code = (code ^ word << 8) * <uint64_t>0x9E3779B97F4A7C15
    return ((code ^ code >> 32) * <uint64_t>0x9E3779B97F4A7C15) >> 32


cdef inline bint is_marked(uint32_t code) noexcept nogil:
    return shared.has_marks and shared.marks[(code >> 3) % MARK_BYTES] >> (code & 7) & 1


cdef void mark_linked(const char *key, size_t n) noexcept nogil:
    cdef uint32_t code = hash_of(key, n)
    if not is_marked(code):
        set_bits(&shared.has_marks, 1)
        set_bits(&shared.marks[(code >> 3) % MARK_BYTES], 1 << (code & 7))


cdef inline uint32_t current_tick() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC_COARSE, &now)
    return (<int64_t>now.tv_sec * 1_000_000_000 + now.tv_nsec) >> TICK_SHIFT


cdef inline void note_append(uint32_t code, uint32_t tick) noexcept nogil:
    """It writes once per tick, so that workers rarely contend for a cache line."""
    cdef Writer *writer = &shared.writers[code % WRITERS]
    if tick - writer.tick >= QUIET_TICKS:
        writer.process = process
    elif writer.process != process and writer.process != SEVERAL:
        writer.process = SEVERAL
    if writer.tick != tick:
        writer.tick = tick


cdef inline size_t read_length(const char **at) noexcept nogil:
    cdef size_t length = 0
    cdef const char *digit = at[0] + 1
    while digit[0] != c"\r":
        length = length * 10 + <size_t>(digit[0] - c"0")
        digit += 1
    at[0] = digit + 2
    return length


cdef inline bint makes_link(const CommandSpec *spec) noexcept nogil:
    return spec.strategy == CROSS_NONE and spec.key_last > spec.key_first


cdef bint is_append(const CommandSpec *spec) noexcept nogil:
    return spec.flags & FLAG_DENYOOM and not makes_link(spec)


cdef bint needs_links(const CommandSpec *spec, const char *raw) noexcept nogil:
    cdef int32_t i, argc = read_length(&raw), key = spec.key_first
    cdef int32_t last = spec.key_last if spec.key_last >= 0 else argc + spec.key_last
    cdef bint adds = is_append(spec), found = makes_link(spec)
    cdef uint32_t code, tick = current_tick() if adds else 0
    cdef size_t n
    if adds and shared.links_new_keys:
        return True
    if not (adds or found or shared.has_marks):
        return False
    for i in range(min(last + 1, argc)):
        n = read_length(&raw)
        if i == key:
            key += spec.key_step
            if found:           # the other end of a link, or a linked key's new name
                mark_linked(raw, n)
            else:
                code = hash_of(raw, n)
                found = is_marked(code)
                if likely(adds):
                    if found:
                        return True
                    note_append(code, tick)
                elif not found:
                    return False
        raw += n + 2
    if not spec.flags & FLAG_IF_LATEST:
        return found
    for _ in range(last + 1, argc):
        n = read_length(&raw)
        if n == 6 and strncasecmp(raw, b"LATEST", 6) == 0:
            return True
        raw += n + 2
    return False


def needs_plan(NativeTable table not None, uint32_t id, list args not None):
    cdef const CommandSpec *spec = &table.specs[id]
    if not (shared.has_marks or is_append(spec) or makes_link(spec)):
        return False
    cdef bytes raw = encode(args)
    return needs_links(spec, raw)


def appends_need_plan(bytes key not None):
    return bool(shared.links_new_keys or is_marked(hash_of(key, len(key))))


def appends(NativeTable table not None, uint32_t id):
    return table.specs[id].flags & <uint32_t>F.LINKED != 0 and is_append(&table.specs[id])


def link_new_keys(bint is_on):
    shared.links_new_keys = is_on


def seconds_until_quiet(bytes key not None):
    cdef Writer writer = shared.writers[hash_of(key, len(key)) % WRITERS]
    cdef uint32_t age = current_tick() - writer.tick
    if age >= QUIET_TICKS or writer.process == process:
        return 0.0
    return (QUIET_TICKS - age) * (1 << TICK_SHIFT) / 1e9
