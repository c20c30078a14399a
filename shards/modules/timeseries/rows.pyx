"""See rows.pxd."""

from protocol.checkpoints import checkpoint

from cpython.conversion cimport PyOS_double_to_string
from cpython.mem cimport PyMem_Free
from libc.math cimport NAN, fabs, isinf, isnan
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport atoi
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport load64
from protocol.numbers cimport format_double, format_int64
from protocol.reply cimport reply_header
from shards.memory.allocation cimport drop_pages
from shards.modules.timeseries.aggregate cimport (
    SUM, Aggregate, accepts, add, empty_result, reset, result,
)
from shards.modules.timeseries.chunk cimport Sample, as_double

cdef extern from *:
    ctypedef unsigned long long uint128 "unsigned __int128"

cdef enum:
    NUMBER_BYTES_MAX = 136
    RELEASED_BYTES = 4 << 20    # of consumed rows, at a time
    STEP_ROWS = 4096            # between two checkpoints
    SCALE_MAX = 22              # a significand times ten to this power fits into 128 bits

cdef struct Decimal:            # digits x 10^exponent
    uint64_t digits
    int exponent

cdef struct Head:               # of one series, in a heap
    int64_t order
    uint32_t index
    const char *at
    const char *end

cdef uint128 TENS[SCALE_MAX + 1]
TENS[0] = 1
cdef int power
for power in range(SCALE_MAX):
    TENS[power + 1] = TENS[power] * 10


cdef bint shortest_exactly(double value, Decimal *found) noexcept nogil:
    """The fewest digits that read back as a positive value. False: it is too large or small."""
    cdef uint64_t bits = load64(&value), fraction = bits & ((<uint64_t>1 << 52) - 1)
    cdef uint64_t significand = fraction | <uint64_t>1 << 52
    cdef int shift = 1075 - <int>(bits >> 52)
    cdef int scale = 14 - (((52 - shift) * 78913) >> 18)    # for 15 or 16 digits
    cdef uint128 scaled, rounded, error, half
    if not (1e-5 <= value < 1e14):
        return False
    half = <uint128>1 << (shift - 1)
    scale -= (<uint128>significand * TENS[scale]) >> shift >= TENS[15]
    while scale <= SCALE_MAX:
        scaled = <uint128>significand * TENS[scale]
        found.digits = (scaled + half - 1 + (scaled >> shift & 1)) >> shift
        rounded = <uint128>found.digits << shift
        error = rounded - scaled if rounded > scaled else scaled - rounded
        if error * (4 if fraction == 0 and rounded < scaled else 2) < TENS[scale]:
            found.exponent = -scale
            return True
        scale += 1
    return False


cdef Decimal shortest(double value) noexcept:
    cdef Decimal found = Decimal(0, 0)
    cdef bint is_fraction = False
    cdef char *text
    cdef char *at
    if not shortest_exactly(value, &found):
        found = Decimal(0, 0)
        at = text = PyOS_double_to_string(value, c"r", 0, 0, NULL)
        while at[0] and at[0] != c"e":
            if at[0] == c".":
                is_fraction = True
            else:
                found.digits = found.digits * 10 + (at[0] - c"0")
                found.exponent -= is_fraction
            at += 1
        found.exponent += atoi(at + 1) if at[0] else 0
        PyMem_Free(text)
    while found.digits % 10000 == 0:
        found.digits //= 10000
        found.exponent += 4
    while found.digits % 10 == 0:
        found.digits //= 10
        found.exponent += 1
    return found


cdef int format_resp2(char *out, double value) noexcept:
    """As RedisTimeSeries writes it: with an exponent below 1, and mostly from 1E16 on."""
    cdef char digits[24]
    cdef char *at = out
    if isnan(value):
        memcpy(out, b"NaN", 3)
        return 3
    if load64(&value) >> 63:
        at[0] = c"-"
        at += 1
        value = fabs(value)
    if isinf(value):
        memcpy(at, b"Infinity", 8)
        return at - out + 8
    if value < 1e16 and value == <double><int64_t>value:
        return at - out + format_int64(at, <int64_t>value)
    cdef Decimal decimal = shortest(value)
    cdef int n = format_int64(digits, decimal.digits), magnitude = n - 1 + decimal.exponent
    cdef bint is_plain = 0 <= magnitude < 16 or decimal.exponent == 0
    cdef int whole = magnitude + 1 if is_plain else 1
    memcpy(at, digits, whole)
    at += whole
    if n > whole:
        at[0] = c"."
        memcpy(at + 1, digits + whole, n - whole)
        at += 1 + n - whole
    if not is_plain:
        at[0] = c"E"
        at += 1 + format_int64(at + 1, magnitude)
    return at - out


cdef inline char *end_line(char *at) noexcept nogil:
    memcpy(at, b"\r\n", 2)
    return at + 2


cdef void reply_row(Buffer *out, int resp, const char *row, size_t width) noexcept:
    cdef char *at = buffer_reserve(out, (width + 1) * NUMBER_BYTES_MAX)
    cdef double value
    cdef size_t i
    at[0] = c"*"
    at = end_line(at + 1 + format_int64(at + 1, width + 1))
    at[0] = c":"
    at = end_line(at + 1 + format_int64(at + 1, load64(row)))
    for i in range(width):
        value = as_double(load64(row + 8 + 8 * i))
        at[0] = c"+" if resp == 2 else c","
        at = end_line(
            at + 1 + (format_resp2(at + 1, value) if resp == 2 else format_double(at + 1, value)))
    out.used = at - out.data


cdef void release_rows(Buffer *rows, size_t start, size_t end) noexcept:
    start -= start % RELEASED_BYTES
    end -= end % RELEASED_BYTES
    if start < end:
        drop_pages(rows.data + start, rows.data + end)


cdef void reply_some_rows(Buffer *out, int resp, Buffer *rows, size_t start, size_t end,
                          size_t width) noexcept:
    cdef size_t size = 8 + 8 * width
    while start < end:
        reply_row(out, resp, rows.data + start, width)
        release_rows(rows, start, start + size)
        start += size


cdef void reply_rows(Buffer *out, int resp, Buffer *rows, size_t width) noexcept:
    reply_header(out, c"*", rows.used // (8 + 8 * width))
    reply_some_rows(out, resp, rows, 0, rows.used, width)


cdef inline bint precedes(const Head *one, const Head *other) noexcept nogil:
    return one.order < other.order or (one.order == other.order and one.index < other.index)


cdef void sift_down(Head *heap, size_t n, size_t at) noexcept nogil:
    cdef size_t child = 2 * at + 1
    while child < n:
        child += child + 1 < n and precedes(&heap[child + 1], &heap[child])
        if precedes(&heap[at], &heap[child]):
            break
        heap[at], heap[child] = heap[child], heap[at]
        at, child = child, 2 * child + 1


cdef int reduce(Head *heap, size_t n, uint32_t kind, int64_t sign, int64_t count,
                Buffer *rows) except -1:
    cdef Aggregate state
    cdef Sample sample
    cdef int64_t order
    cdef size_t i, steps = 0
    for i in range(n):
        sift_down(heap, n, n - 1 - i)
    while n and count:
        reset(&state, kind)
        order = heap.order
        while n and heap.order == order:
            memcpy(&sample, heap.at, sizeof(Sample))
            if accepts(kind, sample.value):
                add(&state, sample, False)
            heap.at += sizeof(Sample)
            if heap.at < heap.end:
                heap.order = sign * <int64_t>load64(heap.at)
            else:
                n -= 1
                heap[0] = heap[n]
            sift_down(heap, n, 0)
            steps += 1
            if steps % STEP_ROWS == 0:
                checkpoint()
        sample.value = result(&state) if state.count else (
            NAN if kind == SUM else empty_result(kind))
        buffer_append(rows, &sample, sizeof(Sample))
        count -= 1
    return 0


def reduce_rows(list series not None, uint32_t kind, bint is_reversed, int64_t count, int resp,
                write):
    cdef Buffer heap = Buffer(NULL, 0, 0), rows = Buffer(NULL, 0, 0), out = Buffer(NULL, 0, 0)
    cdef int64_t sign = -1 if is_reversed else 1
    cdef const char *data
    cdef bytes samples
    cdef size_t start, end = 0
    cdef Head head
    try:
        for samples in series:
            if samples:
                data = samples
                head = Head(sign * <int64_t>load64(data), heap.used // sizeof(Head), data,
                            data + len(samples))
                buffer_append(&heap, &head, sizeof(head))
        reduce(<Head *>heap.data, heap.used // sizeof(Head), kind, sign, count, &rows)
        series.clear()
        reply_header(&out, c"*", rows.used // sizeof(Sample))
        while True:
            start, end = end, min(end + STEP_ROWS * sizeof(Sample), rows.used)
            reply_some_rows(&out, resp, &rows, start, end, 1)
            write(out.data[:out.used])
            if end == rows.used:
                break
            out.used = 0
    finally:
        buffer_free(&heap)
        buffer_free(&rows)
        buffer_free(&out)
