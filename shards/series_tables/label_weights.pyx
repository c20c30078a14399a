"""See label_weights.pxd."""

import mmap

from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport INT64_MAX, int64_t
from libc.string cimport memchr, strcasecmp

from shards.series_tables.link_windows cimport key_code
from protocol.native cimport load32
from protocol.native_knobs cimport Knob, at_least, knob
from protocol.numbers cimport parse_int64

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

cdef struct Span:               # of time, inclusive
    int64_t first
    int64_t last

cdef struct Label:
    Weight weight
    Span span                   # of the last series to be weighed that is not unusually short

cdef Span ALWAYS = Span(0, INT64_MAX)

cdef Knob LONG_SERIES = knob("long-query-series", 2048, lowest=0)
cdef Knob LONG_SAMPLES = knob("long-query-samples", 1 << 19, lowest=0)

cdef object mapping = None
cdef Label *weights = NULL


def renew_weights():
    global mapping, weights
    cdef Py_buffer view
    fresh = mmap.mmap(-1, WEIGHTS * sizeof(Label))
    PyObject_GetBuffer(fresh, &view, PyBUF_WRITABLE)
    weights, mapping = <Label *>view.buf, fresh
    PyBuffer_Release(&view)


renew_weights()


cdef inline Label *label_of(const char *name, size_t name_bytes, const char *value,
                            size_t value_bytes) noexcept nogil:
    return &weights[((key_code(name, name_bytes) >> 16) ^ key_code(value, value_bytes)) % WEIGHTS]


cdef void add_weight(const char *labels, size_t n, int64_t series, int64_t samples) noexcept nogil:
    cdef const char *end = labels + n
    cdef const char *value
    cdef Weight *weight
    while labels < end:
        value = labels + 4 + load32(labels)
        weight = &label_of(labels + 4, load32(labels), value + 4, load32(value)).weight
        atomic_add(&weight.series, series)
        atomic_add(&weight.samples, samples)
        labels = value + 4 + load32(value)


cdef void offer_span(const char *labels, size_t n, int64_t samples, int64_t first,
                     int64_t last) noexcept nogil:
    cdef const char *end = labels + n
    cdef const char *value
    cdef Label *label
    while labels < end:
        value = labels + 4 + load32(labels)
        label = label_of(labels + 4, load32(labels), value + 4, load32(value))
        if 2.0 * samples * label.weight.series >= label.weight.samples:
            label.span = Span(first, last)
        labels = value + 4 + load32(value)


cdef int64_t samples_within(const Label *label, Span times, double width_max) noexcept:
    """Estimate a label's samples in a range, as if they were spread evenly over its span."""
    cdef Span span = label.span
    cdef double whole = <double>span.last - span.first + 1
    cdef double width = min(
        <double>min(span.last, times.last) - max(span.first, times.first) + 1, width_max)
    if whole <= 1 or width >= whole:
        return label.weight.samples
    return <int64_t>(label.weight.samples * max(width, 0.0) / whole)


cdef Weight weigh_matcher(const char *name, size_t n, Span times, double width_max) noexcept:
    """The weight of `label=value` or `label=(a,b)`. Any other text passes all series."""
    cdef const char *equals = <const char *>memchr(name, c"=", n)
    cdef const char *end = name + n
    cdef const char *comma
    cdef const Label *one
    cdef Weight total = Weight(0, 0)
    if equals == NULL or equals == name or equals + 1 == end or (equals - 1)[0] == c"!":
        return Weight(INT64_MAX, INT64_MAX)
    cdef bint is_list = equals[1] == c"("
    cdef const char *value = equals + 1 + is_list
    end -= is_list
    while value < end:
        comma = <const char *>memchr(value, c",", end - value) if is_list else NULL
        comma = end if comma == NULL else comma
        one = label_of(name, equals - name, value, comma - value)
        total.series += one.weight.series
        total.samples += samples_within(one, times, width_max)
        value = comma + 1
    return total


cdef Weight weigh_within(list args, Span times, double width_max) except *:
    cdef Weight one, least = Weight(INT64_MAX, INT64_MAX)
    cdef bytes word
    for word in reversed(args):
        if len(word) == 6 and strcasecmp(word, b"FILTER") == 0:
            break
        one = weigh_matcher(word, len(word), times, width_max)
        least = Weight(min(least.series, one.series), min(least.samples, one.samples))
    return Weight(0, 0) if least.series == INT64_MAX else least


cpdef Weight weigh(list args) except *:
    return weigh_within(args, ALWAYS, INT64_MAX)


cdef int64_t number_at(list args, Py_ssize_t at, int64_t otherwise) except? -1:
    cdef bytes word = args[at] if at < len(args) else b""
    cdef int64_t number = 0
    return number if parse_int64(word, len(word), &number) and number >= 0 else otherwise


cdef int64_t samples_read(list args) except? -1:
    """Estimate the samples that a query such as TS.MRANGE decodes, given its range and COUNT."""
    cdef Span times = Span(number_at(args, 1, 0), number_at(args, 2, INT64_MAX))
    cdef list words = [word.upper() for word in args]
    cdef double count = INT64_MAX, width_max = INT64_MAX
    if b"FILTER_BY_VALUE" not in words and b"FILTER_BY_TS" not in words:
        for at in range(3, len(words)):
            if words[at] == b"COUNT" and words[at - 1] != b"AGGREGATION":
                count = number_at(args, at + 1, INT64_MAX)
                break
    if b"AGGREGATION" in words:     # COUNT is in buckets
        width_max = count * number_at(args, words.index(b"AGGREGATION") + 2, INT64_MAX)
        count = INT64_MAX
    cdef Weight weight = weigh_within(args, times, width_max)
    return <int64_t>min(<double>weight.samples, count * max(weight.series, 0))


def selects_many(list args not None):
    return at_least(max(weigh(args).series, 0), LONG_SERIES)


def reads_much(list args not None):
    cdef Weight weight = weigh(args)
    return at_least(max(weight.series, 0), LONG_SERIES) or (
        at_least(max(weight.samples, 0), LONG_SAMPLES)
        and at_least(max(samples_read(args), 0), LONG_SAMPLES))
