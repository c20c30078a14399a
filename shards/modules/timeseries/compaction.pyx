"""See compaction.pxd."""

from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_free
from shards.modules.timeseries.aggregate cimport (
    TWA, Aggregate, Bucket, accepts, add, add_after, add_before, bucket_of, plus, reset, result,
    start_of,
)
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.series cimport (
    NAME, NO_BUCKET, Links, Rule, Series, chunk_at, chunks_until, field_bytes, last_time, links_of,
    name_of, read_chunk, retained_from, rule_count, rules_in, sample_after, sample_before,
)


cdef inline Bucket bucket_at(const Rule *rule, int64_t time) noexcept nogil:
    return bucket_of(time, rule.duration, rule.alignment)


cdef inline void begin(Aggregate *state, uint32_t kind, Bucket bucket) noexcept nogil:
    reset(state, kind)
    if kind == TWA:
        state.start, state.end = start_of(bucket), plus(bucket.last, 1)


cdef list put(const Series *series, const Rule *rule, int64_t time, double value, bytes how):
    return [b"SHARDIS.TS.PUT", name_of(links_of(series), rule), field_bytes(series, NAME),
            b"%d" % time, repr(value).encode(), how]


cdef list cut(const Series *series, const Rule *rule, int64_t start, int64_t end):
    return [b"SHARDIS.TS.CUT", name_of(links_of(series), rule), field_bytes(series, NAME),
            b"%d" % start, b"%d" % end]


cdef bint may_output(const Series *series, int64_t time) noexcept nogil:
    """Leaving the bucket of the last sample always counts, since it moves the key's window."""
    cdef const Rule *rule
    cdef Bucket bucket
    cdef uint32_t i
    for i in range(rule_count(series)):
        rule = &rules_in(links_of(series))[i]
        bucket = bucket_at(rule, time)
        if NO_BUCKET < rule.bucket < start_of(bucket) or (
                series.count and not bucket.first <= last_time(series) <= bucket.last):
            return True
    return False


cdef int after_append(Series *series, Sample sample, list outputs) except -1:
    cdef Aggregate *state
    cdef Sample previous
    cdef Bucket bucket
    cdef Rule *rule
    cdef uint32_t i
    for i in range(rule_count(series)):
        rule = &rules_in(links_of(series))[i]
        state, bucket = &rule.state, bucket_at(rule, sample.time)
        previous = Sample(NO_BUCKET, 0)
        if NO_BUCKET < rule.bucket < start_of(bucket):
            if state.kind == TWA:
                previous = Sample(state.previous_time, state.other)
                add_after(state, sample)
            outputs.append(put(series, rule, rule.bucket, result(state), b"closed"))
            rule.bucket = NO_BUCKET
            reset(state, state.kind)
        if not accepts(state.kind, sample.value):
            continue
        if rule.bucket == NO_BUCKET:
            rule.bucket = start_of(bucket)
            if state.kind == TWA:
                begin(state, TWA, bucket)
                if previous.time != NO_BUCKET:
                    add_before(state, previous)
        add(state, sample, False)
    return 0


cdef bint compute(const Series *series, uint32_t kind, Bucket bucket,
                  Aggregate *state) noexcept nogil:
    """Aggregate a bucket's retained samples. False: it has none."""
    cdef int64_t start = max(bucket.first, retained_from(series))
    cdef uint32_t index = max(chunks_until(series, start), <uint32_t>1) - 1
    cdef Buffer samples = Buffer(NULL, 0, 0)
    cdef Sample sample
    cdef size_t i
    begin(state, kind, bucket)
    if kind == TWA and sample_before(series, start, &sample):
        add_before(state, sample)
    for index in range(index, chunks_until(series, bucket.last)):
        samples.used = 0
        read_chunk(chunk_at(series, index), start, bucket.last, &samples)
        for i in range(samples.used // sizeof(Sample)):
            sample = (<Sample *>samples.data)[i]
            if accepts(kind, sample.value):
                add(state, sample, False)
    buffer_free(&samples)
    if kind == TWA and sample_after(series, bucket.last, &sample):
        add_after(state, sample)
    return state.count != 0


cdef void reopen(const Series *series, Rule *rule) noexcept nogil:
    cdef Bucket bucket = bucket_at(rule, max(last_time(series), 0))
    rule.bucket = start_of(bucket)
    if not compute(series, rule.state.kind, bucket, &rule.state):
        rule.bucket = NO_BUCKET
        reset(&rule.state, rule.state.kind)


cdef list revise(const Series *series, const Rule *rule, Bucket bucket):
    """The output for a bucket that has changed. A destination has only closed ones."""
    cdef Aggregate state
    if bucket.last < last_time(series) and compute(series, rule.state.kind, bucket, &state):
        return put(series, rule, start_of(bucket), result(&state), b"revised")
    return cut(series, rule, start_of(bucket), start_of(bucket))


cdef int after_upsert(Series *series, int64_t time, list outputs) except -1:
    cdef Rule *rule
    cdef uint32_t i
    for i in range(rule_count(series)):
        rule = &rules_in(links_of(series))[i]
        if bucket_at(rule, time).last >= last_time(series):
            reopen(series, rule)
        else:
            outputs.append(revise(series, rule, bucket_at(rule, time)))
    return 0


cdef int after_delete(Series *series, int64_t start, int64_t end, list outputs) except -1:
    cdef Bucket low, high, latest
    cdef Rule *rule
    cdef uint32_t i
    for i in range(rule_count(series)):
        rule = &rules_in(links_of(series))[i]
        low, high = bucket_at(rule, start), bucket_at(rule, end)
        latest = bucket_at(rule, max(last_time(series), 0))
        outputs.append(revise(series, rule, low))
        if high.first > low.first:
            outputs.append(cut(series, rule, low.last + 1, high.first - 1))
            outputs.append(revise(series, rule, high))
        if high.first >= latest.first:
            reopen(series, rule)
            if series.count and latest.first < low.first:
                outputs.append(cut(series, rule, start_of(latest), start_of(latest)))
    return 0


cdef bint is_partly_expired(const Series *series, int64_t start) noexcept nogil:
    cdef uint32_t i
    for i in range(rule_count(series)):
        if start_of(bucket_at(&rules_in(links_of(series))[i], start)) < retained_from(series):
            return True
    return False


cdef bint open_bucket_in(bytes links, bytes destination, Sample *found) except -1:
    cdef const char *data = links
    cdef Links header
    cdef Rule rule
    cdef uint32_t i
    if <size_t>len(links) < sizeof(Links):
        return False
    memcpy(&header, data, sizeof(Links))
    for i in range(header.rules):
        memcpy(&rule, data + sizeof(Links) + i * sizeof(Rule), sizeof(Rule))
        if rule.bucket != NO_BUCKET and name_of(<const Links *>data, &rule) == destination:
            found[0] = Sample(rule.bucket, result(&rule.state))
            return True
    return False
