"""See links.pxd."""

import mmap

from protocol.commands import F
from shards.series_tables.link_windows import has_joined, renew_windows

from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport strncasecmp

from protocol.cross cimport CROSS_NONE
from shards.series_tables.link_windows cimport (
    NOW_MARGIN_MS, Window, begin_routing, find_window, forget_window, is_announced, key_code,
)
from protocol.native cimport CLOCK_REALTIME, clock_ns
from protocol.numbers cimport parse_int64
from protocol.reply cimport Reply
from protocol.table cimport CommandSpec, NativeTable

cdef extern from *:
    """
    #define LINKS_SET(p, bits) __atomic_or_fetch((p), (bits), __ATOMIC_SEQ_CST)
    """
    uint8_t set_bits "LINKS_SET"(uint8_t *at, uint8_t bits) noexcept nogil

cdef enum:
    MARK_BYTES = 1 << 20
    ARITY_WITHOUT_TIME = -3     # such an append has an optional TIMESTAMP

cdef struct Shared:
    uint8_t has_marks
    uint8_t links_new_keys
    uint8_t marks[MARK_BYTES]

cdef struct Word:
    const char *data
    size_t n

cdef enum Fit:                  # of an append into its key's window
    INSIDE
    BEFORE
    BEYOND                      # or there is none

cdef uint32_t FLAG_IF_LATEST = F.LINKED_IF_LATEST, FLAG_DENYOOM = F.DENYOOM

cdef object mapping = None
cdef Shared *shared = NULL


def renew_marks():
    global mapping, shared
    cdef Py_buffer view
    fresh = mmap.mmap(-1, sizeof(Shared))
    PyObject_GetBuffer(fresh, &view, PyBUF_WRITABLE)
    shared, mapping = <Shared *>view.buf, fresh
    PyBuffer_Release(&view)
    renew_windows()


renew_marks()


cdef inline bint is_marked(uint64_t code) noexcept nogil:
    return shared.has_marks and shared.marks[(code >> 32) % MARK_BYTES] >> (code & 7) & 1


cdef void mark_linked(const char *key, size_t n) noexcept nogil:
    cdef uint64_t code = key_code(key, n)
    forget_window(code)
    if not is_marked(code):
        set_bits(&shared.has_marks, 1)
        set_bits(&shared.marks[(code >> 32) % MARK_BYTES], 1 << (code & 7))


cdef inline size_t read_length(const char **at) noexcept nogil:
    cdef size_t length = 0
    cdef const char *digit = at[0] + 1
    while digit[0] != c"\r":
        length = length * 10 + <size_t>(digit[0] - c"0")
        digit += 1
    at[0] = digit + 2
    return length


cdef inline Word next_word(const char **at) noexcept nogil:
    cdef size_t n = read_length(at)
    at[0] += n + 2
    return Word(at[0] - n - 2, n)


cdef inline bint says(Word word, const char *text, size_t n) noexcept nogil:
    return word.n == n and strncasecmp(word.data, text, n) == 0


cdef inline bint makes_link(const CommandSpec *spec) noexcept nogil:
    return spec.strategy == CROSS_NONE and spec.key_last > spec.key_first


cdef bint is_append(const CommandSpec *spec) noexcept nogil:
    return spec.flags & FLAG_DENYOOM and not makes_link(spec)


cdef Word time_option(const char *raw, int32_t left) noexcept nogil:
    cdef Word word
    for _ in range(left - 1):
        word = next_word(&raw)
        if says(word, b"TIMESTAMP", 9):
            return next_word(&raw)
        if says(word, b"LABELS", 6):
            break
    return Word(b"*", 1)


cdef Fit fit_of(uint64_t code, Word word) noexcept nogil:
    cdef int64_t time, margin = 0
    cdef Window window
    if not find_window(code, &window):
        return BEYOND
    if word.n == 1 and word.data[0] == c"*":
        time, margin = clock_ns(CLOCK_REALTIME) // 1_000_000, NOW_MARGIN_MS
    elif not parse_int64(word.data, word.n, &time):
        return INSIDE           # it fails anyway
    return BEYOND if time > window.last - margin else BEFORE if time < window.first else INSIDE


cdef struct Samples:            # an iterator over those of an append
    const CommandSpec *spec
    const char *raw
    int32_t left                # arguments
    Word key
    uint64_t code
    Fit fit


cdef inline void begin_samples(Samples *samples, const CommandSpec *spec,
                               const char *raw) noexcept nogil:
    samples.spec, samples.left = spec, read_length(&raw) - 1
    next_word(&raw)
    samples.raw = raw


cdef inline bint next_sample(Samples *samples) noexcept nogil:
    if samples.left < 2:
        return False
    samples.key = next_word(&samples.raw)
    samples.code, samples.fit = key_code(samples.key.data, samples.key.n), INSIDE
    cdef Word time = next_word(&samples.raw)
    if is_marked(samples.code):
        if samples.spec.arity == ARITY_WITHOUT_TIME:
            time = time_option(samples.raw, samples.left - 2)
        samples.fit = fit_of(samples.code, time)
    samples.left = samples.left - 3 if samples.spec.key_last < 0 else 0
    if samples.left > 0:
        next_word(&samples.raw)
    return True


cdef bint append_needs_links(const CommandSpec *spec, const char *raw) noexcept nogil:
    cdef Samples samples
    if shared.links_new_keys or not shared.has_marks:
        return shared.links_new_keys
    begin_samples(&samples, spec, raw)
    while next_sample(&samples):
        if samples.fit != INSIDE or is_announced(samples.code):
            return True
    return False


cdef bint needs_links(const CommandSpec *spec, const char *raw) noexcept nogil:
    begin_routing()
    if is_append(spec):
        return append_needs_links(spec, raw)
    cdef int32_t i, argc = read_length(&raw)
    cdef bint found = makes_link(spec)
    cdef Word word
    if not (found or shared.has_marks):
        return False
    for i in range(min(spec.key_last + 1, argc)):
        word = next_word(&raw)
        if i < spec.key_first:
            continue
        if found:               # the other end of a link, or a linked key's new name
            mark_linked(word.data, word.n)
        elif is_marked(key_code(word.data, word.n)):
            found = True
        else:
            return False
    if not spec.flags & FLAG_IF_LATEST:
        return found
    for _ in range(spec.key_last + 1, argc):
        if says(next_word(&raw), b"LATEST", 6):
            return True
    return False


cdef bytes encode(list args):
    cdef Reply encoder = Reply(2)
    encoder.bulks(args)
    return encoder.take()


def needs_plan(NativeTable table not None, uint32_t id, list args not None):
    cdef const CommandSpec *spec = &table.specs[id]
    begin_routing()
    if not (shared.has_marks or is_append(spec) or makes_link(spec)):
        return False
    cdef bytes raw = encode(args)
    return needs_links(spec, raw)


def moving_keys(NativeTable table not None, calls):
    cdef Samples samples
    cdef set keys = set()
    cdef bytes raw
    for command, args in () if shared.links_new_keys or not has_joined() else calls:
        raw = encode(args)
        begin_samples(&samples, &table.specs[<uint32_t>command.id], raw)
        while next_sample(&samples):
            if samples.fit == BEYOND:
                keys.add(samples.key.data[:samples.key.n])
    return keys


def has_marks():
    return bool(shared.has_marks)


def appends_need_plan(bytes key not None):
    return bool(shared.links_new_keys or is_marked(key_code(key, len(key))))


def appends(NativeTable table not None, uint32_t id):
    return table.specs[id].flags & <uint32_t>F.LINKED != 0 and is_append(&table.specs[id])


def link_new_keys(bint is_on):
    shared.links_new_keys = is_on
