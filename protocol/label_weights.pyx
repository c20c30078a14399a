"""See label_weights.pxd."""

import mmap

from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport INT64_MAX, int64_t
from libc.string cimport memchr, strcasecmp

from protocol.link_windows cimport key_code
from protocol.native cimport load32
from protocol.native_knobs cimport Knob, at_least, knob

cdef extern from *:
    """
    #define WEIGHT_ADD(p, v) __atomic_add_fetch((p), (v), __ATOMIC_RELAXED)
    """
    int64_t atomic_add "WEIGHT_ADD"(int64_t *at, int64_t amount) noexcept nogil

cdef enum:
    WEIGHTS = 1 << 16

cdef struct Weight:
    int64_t series
    int64_t samples

cdef Knob LONG_SERIES = knob("long-query-series", 2048, lowest=0)
cdef Knob LONG_SAMPLES = knob("long-query-samples", 1 << 19, lowest=0)

cdef object mapping = None
cdef Weight *weights = NULL


def renew_weights():
    global mapping, weights
    cdef Py_buffer view
    fresh = mmap.mmap(-1, WEIGHTS * sizeof(Weight))
    PyObject_GetBuffer(fresh, &view, PyBUF_WRITABLE)
    weights, mapping = <Weight *>view.buf, fresh
    PyBuffer_Release(&view)


renew_weights()


cdef inline Weight *weight_of(const char *name, size_t name_bytes, const char *value,
                              size_t value_bytes) noexcept nogil:
    return &weights[((key_code(name, name_bytes) >> 16) ^ key_code(value, value_bytes)) % WEIGHTS]


cdef void add_weight(const char *labels, size_t n, int64_t series, int64_t samples) noexcept nogil:
    cdef const char *end = labels + n
    cdef const char *value
    cdef Weight *weight
    while labels < end:
        value = labels + 4 + load32(labels)
        weight = weight_of(labels + 4, load32(labels), value + 4, load32(value))
        atomic_add(&weight.series, series)
        atomic_add(&weight.samples, samples)
        labels = value + 4 + load32(value)


cdef Weight weigh_matcher(const char *name, size_t n) noexcept:
    """The weight of `label=value` or `label=(a,b)`. Any other text passes all series."""
    cdef const char *equals = <const char *>memchr(name, c"=", n)
    cdef const char *end = name + n
    cdef const char *comma
    cdef const Weight *one
    cdef Weight total = Weight(0, 0)
    if equals == NULL or equals == name or equals + 1 == end or (equals - 1)[0] == c"!":
        return Weight(INT64_MAX, INT64_MAX)
    cdef bint is_list = equals[1] == c"("
    cdef const char *value = equals + 1 + is_list
    end -= is_list
    while value < end:
        comma = <const char *>memchr(value, c",", end - value) if is_list else NULL
        comma = end if comma == NULL else comma
        one = weight_of(name, equals - name, value, comma - value)
        total = Weight(total.series + one.series, total.samples + one.samples)
        value = comma + 1
    return total


cpdef Weight weigh(list args) except *:
    cdef Weight one, least = Weight(INT64_MAX, INT64_MAX)
    cdef bytes word
    for word in reversed(args):
        if len(word) == 6 and strcasecmp(word, b"FILTER") == 0:
            break
        one = weigh_matcher(word, len(word))
        least = Weight(min(least.series, one.series), min(least.samples, one.samples))
    return Weight(0, 0) if least.series == INT64_MAX else least


def selects_many(list args not None):
    return at_least(max(weigh(args).series, 0), LONG_SERIES)


def reads_much(list args not None):
    return selects_many(args) or at_least(max(weigh(args).samples, 0), LONG_SAMPLES)
