"""The aggregators, shared by queries, reducers and compaction rules.

Their state and order of operations are Redis's, so that an open bucket survives an RDB file in
either direction, and results round alike.
"""

from libc.float cimport DBL_MAX
from libc.math cimport NAN, fabs, isnan, sqrt
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memset

from shards.modules.timeseries.chunk cimport Sample

cdef enum Kind:                 # the numbers in RDB data; `model.AGGREGATORS` has the names
    MIN = 1
    MAX
    SUM
    AVG
    COUNT
    FIRST
    LAST
    RANGE
    STD_P
    STD_S
    VAR_P
    VAR_S
    TWA
    COUNT_NAN
    COUNT_ALL

cdef struct Aggregate:          # `model.AGGREGATE` is its layout
    double value                # the sum, maximum, count or area
    double other                # the minimum, the sum of squares, or the value at `previous_time`
    uint64_t count
    int64_t previous_time       # from here on for TWA
    int64_t start               # of the bucket
    int64_t end
    int64_t first_time          # of the area
    int64_t last_time
    uint32_t flag               # AVG: `value` is the mean; FIRST: it is set; TWA: has a neighbour
    uint32_t kind

cdef struct Bucket:
    int64_t first               # may be negative
    int64_t last


cdef inline int64_t plus(int64_t time, int64_t duration) noexcept nogil:
    return INT64_MAX if time > INT64_MAX - duration else time + duration


cdef inline Bucket bucket_of(int64_t time, int64_t duration, int64_t alignment) noexcept nogil:
    cdef int64_t offset = (time - alignment) % duration
    time -= offset + duration if offset < 0 else offset
    return Bucket(time, plus(time, duration - 1))


cdef inline int64_t start_of(Bucket bucket) noexcept nogil:
    return bucket.first if bucket.first > 0 else 0


cdef inline void reset(Aggregate *state, uint32_t kind) noexcept nogil:
    memset(state, 0, sizeof(Aggregate))
    state.kind = kind
    if kind == MIN or kind == MAX or kind == RANGE:
        state.value, state.other = -DBL_MAX, DBL_MAX


cdef inline bint accepts(uint32_t kind, double value) noexcept nogil:
    return kind == COUNT_ALL or (isnan(value) != 0) == (kind == COUNT_NAN)


cdef inline double interpolate(Sample one, Sample other, int64_t time) noexcept nogil:
    if one.time > other.time:
        one, other = other, one
    return one.value + (<double>time - <double>one.time) * (other.value - one.value) / (
        <double>other.time - <double>one.time)


cdef inline double trapezoid(Sample one, Sample other) noexcept nogil:
    return (one.value + other.value) * fabs(<double>other.time - <double>one.time) / 2


cdef inline void add_before(Aggregate *state, Sample neighbour) noexcept nogil:
    """TWA: the sample before the bucket's first, in the order of iteration."""
    if not isnan(neighbour.value):
        state.previous_time, state.other, state.flag = neighbour.time, neighbour.value, True


cdef inline void add_after(Aggregate *state, Sample neighbour) noexcept nogil:
    """TWA: the sample after the bucket's last."""
    cdef Sample last = Sample(state.previous_time, state.other)
    if state.count and not isnan(neighbour.value):
        state.value += trapezoid(last, Sample(state.end, interpolate(last, neighbour, state.end)))
        state.last_time = state.end


cdef inline void add_weighted(Aggregate *state, Sample sample) noexcept nogil:
    cdef Sample before = Sample(state.previous_time, state.other)
    if state.count:
        state.value += trapezoid(before, sample)
    elif state.flag:
        state.first_time = state.start
        state.value += trapezoid(
            Sample(state.start, interpolate(before, sample, state.start)), sample)
    else:
        state.first_time = sample.time
    state.previous_time = state.last_time = sample.time
    state.other = sample.value


cdef inline void add_to_mean(Aggregate *state, double value) noexcept nogil:
    """Keep the sum until it would overflow, and then the mean."""
    cdef long double count = state.count + 1, mean = state.value
    if not state.flag and ((state.value < 0) != (value < 0)
                           or fabs(state.value) <= DBL_MAX - fabs(value)):
        state.value += value
        return
    mean = mean * ((count - 1) / count) if state.flag else mean / count
    state.value, state.flag = mean + value / count, True


cdef inline void add(Aggregate *state, Sample sample, bint is_reversed) noexcept nogil:
    """Add a sample that the aggregator accepts."""
    cdef uint32_t kind = state.kind
    if kind == AVG:
        add_to_mean(state, sample.value)
    elif kind == SUM:
        state.value += sample.value
    elif kind == MIN or kind == MAX or kind == RANGE:
        if kind != MIN and sample.value > state.value:
            state.value = sample.value
        if kind != MAX and sample.value < state.other:
            state.other = sample.value
    elif kind == FIRST or kind == LAST:
        if not state.flag or (kind == FIRST) == is_reversed:
            state.value, state.flag = sample.value, True
    elif STD_P <= kind <= VAR_S:
        state.value += sample.value
        state.other += sample.value * sample.value
    elif kind == TWA:
        add_weighted(state, sample)
    else:
        state.value += 1
    state.count += 1


cdef inline double variance(const Aggregate *state, bint is_sample) noexcept nogil:
    cdef double count = state.count, mean = state.value / count
    if state.count == 1:
        return 0
    cdef double found = (
        state.other - 2 * state.value * state.value / count + mean * mean * count) / count
    if found < 0:               # a rounding error
        return 0
    return found * count / (count - 1) if is_sample else found


cdef inline double result(const Aggregate *state) noexcept nogil:
    """The value of a bucket that has samples."""
    cdef uint32_t kind = state.kind
    if kind == AVG and not state.flag:
        return state.value / state.count
    if kind == MIN:
        return state.other
    if kind == RANGE:
        return state.value - state.other
    if kind == STD_P or kind == STD_S:
        return sqrt(variance(state, kind == STD_S))
    if kind == VAR_P or kind == VAR_S:
        return variance(state, kind == VAR_S)
    if kind == TWA:
        if state.first_time == state.last_time:
            return state.other
        return state.value / fabs(<double>(state.last_time - state.first_time))
    return state.value


cdef inline double empty_result(uint32_t kind) noexcept nogil:
    return 0 if kind == SUM or kind == COUNT or kind >= COUNT_NAN else NAN
