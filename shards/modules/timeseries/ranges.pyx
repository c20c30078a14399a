"""See ranges.pxd."""

from protocol.errors import CommandError

from libc.math cimport NAN, isnan
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from shards.modules.timeseries.aggregate cimport (
    COUNT_NAN, LAST, TWA, Aggregate, Bucket, accepts, add, add_after, add_before, bucket_of,
    empty_result, interpolate, plus, reset, result, start_of,
)
from shards.modules.timeseries.chunk cimport Chunk, Sample
from shards.modules.timeseries.query cimport AGGREGATORS_MAX, Query
from shards.modules.timeseries.series cimport (
    Series, chunk_at, chunks_until, last_time, read_chunk, retained_from,
)

cdef enum:
    EMPTY_BUCKETS_MAX = 1_000_000       # of one series
    ALL_EMPTY_BUCKETS_MAX = 16_000_000  # of one command, on each shard
    SCRATCH_KEEP_BYTES = 1 << 20
    NONE = -1                           # as a sample's time

cdef struct Scan:               # "previous" and "next" refer to the order of iteration
    const Series *series
    Query *query
    Buffer *rows
    int64_t rows_left
    int64_t start               # of the range, within the retention period
    bint is_weighted            # an aggregator is TWA
    bint keeps_nan
    bint is_open
    Bucket bucket
    Sample previous             # the last one that is not NaN
    Sample upcoming             # the result of the last search past a NaN
    int64_t empty_buckets
    Aggregate states[AGGREGATORS_MAX]

cdef bytes TOO_MANY_EMPTY = (
    b"ERR TSDB: more than %d empty buckets: use COUNT or a longer bucketDuration")
cdef Buffer scratch             # the samples of one chunk


cdef inline bint has_time(const Query *query, int64_t first, int64_t last) noexcept nogil:
    """Whether FILTER_BY_TS lets any time in a range pass."""
    cdef uint32_t middle, low = 0, high = query.time_count
    while low < high:
        middle = (low + high) // 2
        if query.times[middle] < first:
            low = middle + 1
        else:
            high = middle
    return query.time_count == 0 or (low < query.time_count and query.times[low] <= last)


cdef inline bint passes(const Scan *scan, Sample sample) noexcept nogil:
    cdef const Query *query = scan.query
    return ((not query.filters_values or query.least <= sample.value <= query.most)
            and (scan.keeps_nan or not isnan(sample.value))
            and has_time(query, sample.time, sample.time))


cdef Sample neighbour(const Scan *scan, int64_t time, bint is_before) noexcept nogil:
    """The nearest sample on one side of a time that passes the filters and is not NaN."""
    cdef int64_t first = retained_from(scan.series), last = INT64_MAX
    cdef int64_t index = <int64_t>chunks_until(scan.series, time) - 1
    cdef Buffer samples = Buffer(NULL, 0, 0)
    cdef Sample sample, found = Sample(NONE, 0)
    cdef const Chunk *chunk
    cdef size_t i, n
    if is_before:
        last = time - 1
    elif time == INT64_MAX:
        return found
    else:
        first, index = max(first, time + 1), max(index, 0)
    while found.time == NONE and 0 <= index < scan.series.count:
        samples.used = 0
        chunk = chunk_at(scan.series, index)
        if has_time(scan.query, chunk.first_time, chunk.last.time):
            read_chunk(chunk, first, last, &samples)
        n = samples.used // sizeof(Sample)
        for i in range(n):
            sample = (<Sample *>samples.data)[n - 1 - i if is_before else i]
            if not isnan(sample.value) and passes(scan, sample):
                found = sample
                break
        index += -1 if is_before else 1
    buffer_free(&samples)
    return found


cdef Sample outside(const Scan *scan, bint is_before) noexcept nogil:
    """The nearest sample on one side of the range, which only TWA needs."""
    if not scan.is_weighted:
        return Sample(NONE, 0)
    return neighbour(scan, scan.start if is_before else scan.query.end, is_before)


cdef Sample past_nan(Scan *scan, Sample next) noexcept nogil:
    """`next`, or the first later sample that is not NaN. Each run of NaNs is searched once."""
    cdef bint is_reversed = scan.query.is_reversed
    if not isnan(next.value):
        return next
    if isnan(scan.upcoming.value) or (
            scan.upcoming.time != NONE and (scan.upcoming.time < next.time) != is_reversed):
        scan.upcoming = neighbour(scan, next.time, is_reversed)
    return scan.upcoming


cdef inline double *add_row(Scan *scan, Bucket bucket) noexcept nogil:
    cdef int64_t *row = <int64_t *>buffer_reserve(scan.rows, row_bytes(scan.query))
    scan.rows.used += row_bytes(scan.query)
    scan.rows_left -= 1
    row[0] = plus(start_of(bucket), scan.query.shift)
    return <double *>(row + 1)


cdef inline Bucket edges_of(const Scan *scan, Bucket bucket) noexcept nogil:
    """The interval over which TWA averages."""
    return Bucket(max(bucket.first, scan.query.start), min(plus(bucket.last, 1), scan.query.end))


cdef double empty_value(const Scan *scan, uint32_t kind, Bucket bucket, Sample next) noexcept nogil:
    cdef Sample earlier = next if scan.query.is_reversed else scan.previous
    cdef Bucket edges = edges_of(scan, bucket)
    if kind == LAST and NONE < earlier.time < bucket.first:
        return earlier.value
    if kind == TWA and scan.previous.time != NONE and next.time != NONE:
        return (interpolate(scan.previous, next, edges.first)
                + interpolate(scan.previous, next, edges.last)) / 2
    return empty_result(kind)


cdef int add_empty(Scan *scan, int64_t first, int64_t last, Sample next) except -1:
    """Report the buckets from one that contains `first` to one that contains `last`."""
    cdef Query *query = scan.query
    if first > last or last < 0:
        return 0
    cdef Bucket low = bucket_of(max(first, 0), query.duration, query.alignment), bucket
    cdef Bucket high = bucket_of(last, query.duration, query.alignment)
    cdef uint64_t steps = (<uint64_t>high.first - <uint64_t>low.first) // <uint64_t>query.duration
    cdef int64_t i, count = min(steps + 1, <uint64_t>scan.rows_left)
    cdef double *values
    cdef uint32_t column
    if count > EMPTY_BUCKETS_MAX - scan.empty_buckets:
        raise CommandError(TOO_MANY_EMPTY % EMPTY_BUCKETS_MAX)
    if count > ALL_EMPTY_BUCKETS_MAX - query.empty_buckets:
        raise CommandError(TOO_MANY_EMPTY % ALL_EMPTY_BUCKETS_MAX)
    scan.empty_buckets += count
    query.empty_buckets += count
    bucket = high if query.is_reversed else low
    for i in range(count):
        if i:
            bucket.first += -query.duration if query.is_reversed else query.duration
            bucket.last = plus(bucket.first, query.duration - 1)
        values = add_row(scan, bucket)
        for column in range(query.width):
            values[column] = empty_value(scan, query.kinds[column], bucket, next)
    return 0


cdef void close_bucket(Scan *scan, Sample next) noexcept nogil:
    cdef const Query *query = scan.query
    cdef Aggregate *state
    cdef uint64_t accepted = 0
    cdef uint32_t column
    for column in range(query.width):
        accepted += scan.states[column].count
    if not (accepted or query.reports_empty):
        return
    cdef double *values = add_row(scan, scan.bucket)
    for column in range(query.width):
        state = &scan.states[column]
        if state.kind == TWA and next.time != NONE:
            add_after(state, next)
        values[column] = result(state) if state.count else empty_value(
            scan, state.kind, scan.bucket, next)


cdef int cross_gap(Scan *scan, Sample next, bint is_inside) except -1:
    """Close the open bucket, and report the empty ones before the next sample.

    At the ends of the range, that needs a sample beyond it.
    """
    cdef const Query *query = scan.query
    cdef int64_t first = scan.start, last = query.end
    cdef Bucket following
    cdef Sample valid = past_nan(scan, next)
    if scan.is_open:
        close_bucket(scan, valid)
        if query.is_reversed:
            last = scan.bucket.first - 1
        elif scan.bucket.last >= last:
            return 0
        else:
            first = scan.bucket.last + 1
    else:                       # this is the start of the range
        scan.previous = outside(scan, not query.is_reversed)
        if scan.previous.time == NONE:
            return 0
    if not query.reports_empty or next.time == NONE:
        return 0
    if is_inside:
        following = bucket_of(next.time, query.duration, query.alignment)
        if not query.is_reversed:
            last = following.first - 1
        elif following.last >= last:
            return 0
        else:
            first = following.last + 1
    return add_empty(scan, first, last, valid)


cdef void open_bucket(Scan *scan, int64_t time) noexcept nogil:
    cdef const Query *query = scan.query
    cdef Aggregate *state
    cdef Bucket edges
    cdef uint32_t column
    scan.is_open = True
    scan.bucket = bucket_of(time, query.duration, query.alignment)
    for column in range(query.width):
        state = &scan.states[column]
        reset(state, query.kinds[column])
        if state.kind == TWA:
            edges = edges_of(scan, scan.bucket)
            state.start = edges.last if query.is_reversed else edges.first
            state.end = edges.first if query.is_reversed else edges.last
            if scan.previous.time != NONE:
                add_before(state, scan.previous)


cdef int aggregate(Scan *scan, const Sample *samples, size_t n) except -1:
    cdef const Query *query = scan.query
    cdef size_t i, end, at = 0
    cdef uint32_t column
    cdef Aggregate state
    while at < n:
        if not (scan.is_open and scan.bucket.first <= samples[at].time <= scan.bucket.last):
            cross_gap(scan, samples[at], True)
            if scan.rows_left == 0:
                break
            open_bucket(scan, samples[at].time)
        end = at + 1
        while end < n and scan.bucket.first <= samples[end].time <= scan.bucket.last:
            end += 1
        for column in range(query.width):
            state = scan.states[column]
            for i in range(at, end):
                if not scan.keeps_nan or accepts(state.kind, samples[i].value):
                    add(&state, samples[i], query.is_reversed)
            scan.states[column] = state
        for i in range(end, at, -1):
            if not isnan(samples[i - 1].value):
                scan.previous = samples[i - 1]
                break
        at = end
    return 0


cdef int consume(Scan *scan, Sample *samples, size_t n) except -1:
    """Filter ascending samples in place, and turn them into rows."""
    cdef const Query *query = scan.query
    cdef size_t i, kept = 0
    if query.filters_values or query.time_count:
        for i in range(n):
            samples[kept] = samples[i]
            kept += passes(scan, samples[i])
        n = kept
    elif not scan.keeps_nan:
        for i in range(n):
            samples[kept] = samples[i]
            kept += not isnan(samples[i].value)
        n = kept
    for i in range(n // 2 if query.is_reversed else 0):
        samples[i], samples[n - 1 - i] = samples[n - 1 - i], samples[i]
    if query.width:
        return aggregate(scan, samples, n)
    n = min(n, <size_t>scan.rows_left)
    buffer_append(scan.rows, samples, n * sizeof(Sample))
    scan.rows_left -= n
    return 0


cdef int scan_chunks(Scan *scan) except -1:
    cdef const Query *query = scan.query
    cdef uint32_t i, low = max(chunks_until(scan.series, scan.start), <uint32_t>1) - 1
    cdef uint32_t high = chunks_until(scan.series, query.end)
    cdef const Chunk *chunk
    for i in range(low, high):
        chunk = chunk_at(scan.series, low + high - 1 - i if query.is_reversed else i)
        if scan.rows_left == 0:
            break
        if chunk.last.time >= scan.start and has_time(query, chunk.first_time, chunk.last.time):
            scratch.used = 0
            read_chunk(chunk, scan.start, query.end, &scratch)
            consume(scan, <Sample *>scratch.data, scratch.used // sizeof(Sample))
    if scratch.size > SCRATCH_KEEP_BYTES:
        buffer_free(&scratch)
    return 0


cdef int run_query(const Series *series, Query *query, const Sample *latest,
                   Buffer *rows) except -1:
    cdef Scan scan
    cdef Sample extra = Sample(NONE, 0)
    cdef uint32_t column
    rows.used = 0
    scan.series, scan.query, scan.rows, scan.rows_left = series, query, rows, query.count
    scan.start = max(query.start, retained_from(series))
    scan.is_open = scan.is_weighted = False
    scan.upcoming, scan.empty_buckets = Sample(NONE, NAN), 0
    scan.keeps_nan = query.width == 0 or query.reports_empty
    if scan.start > query.end:
        return 0
    for column in range(query.width):
        scan.is_weighted |= query.kinds[column] == TWA
        scan.keeps_nan |= query.kinds[column] >= COUNT_NAN
    if latest != NULL and latest.time > last_time(series) and (
            scan.start <= latest.time <= query.end):
        extra = latest[0]
    if extra.time != NONE and query.is_reversed:
        consume(&scan, &extra, 1)
    scan_chunks(&scan)
    if extra.time != NONE and not query.is_reversed and scan.rows_left:
        consume(&scan, &extra, 1)
    if query.width and scan.rows_left and (scan.is_open or query.reports_empty):
        cross_gap(&scan, outside(&scan, query.is_reversed), False)
    return 0
