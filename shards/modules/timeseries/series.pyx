"""See series.pxd."""

from protocol.datatypes import BY_NAME

from libc.math cimport isnan
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy, memmove, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from shards.series_tables.label_weights cimport offer_span
from shards.series_tables.links cimport mark_linked
from protocol.native cimport likely, load32, unlikely
from shards.memory.allocation cimport (
    Pool, malloc_usable_size, pool_alloc, pool_charge, pool_discharge, pool_free, pool_resize,
    pool_zeroed,
)
from shards.modules.timeseries.chunk cimport (
    Chunk, Coder, Sample, as_double, chunk_append, chunk_bytes, chunk_retract, first_of, low_bits,
    peek_bits, put_bits, read_next, words_needed, words_of,
)
from shards.modules.timeseries.labels cimport (
    UNWEIGHED_MAX, cancel_ticket, issue_ticket, weigh_ticket,
)
from shards.types.datatype cimport before_edit, before_part, is_observed

cdef enum:
    FIRST_WORDS = 8
    GROWTH_BYTES = 32           # of a compressed chunk's size, when a rewrite does not fit
    INDEX_BYTES = 160           # an estimate of the label index's memory for a series,
    INDEX_LABEL_BYTES = 48      # and for each of its labels' names and values

cdef enum Change:
    APPENDED                    # followed by the last chunk's previous Coder
    INSERTED
    REPLACED                    # followed by the chunk
    REMOVED                     # likewise
    CHANGED_OPTIONS             # followed by them
    CHANGED_FIELD               # followed by its bytes

cdef struct Record:
    uint32_t change
    uint32_t index              # of a chunk or field

SERIES_TYPE = BY_NAME["TSDB-TYPE"].number


# Memory

cdef inline void *allocate(Pool *pool, Series *series, void *block, size_t size) noexcept nogil:
    """Allocate a block, or resize one."""
    series.bytes -= pool.bytes
    block = pool_alloc(pool, size) if block == NULL else pool_resize(pool, block, size)
    series.bytes += pool.bytes
    return block


cdef inline void release(Pool *pool, Series *series, void *block) noexcept nogil:
    series.bytes -= pool.bytes
    pool_free(pool, block)
    series.bytes += pool.bytes


cdef Chunk *with_words(Pool *pool, Series *series, Chunk *chunk, uint32_t words) noexcept nogil:
    chunk = <Chunk *>allocate(pool, series, chunk, chunk_bytes(words))
    if words > chunk.words:
        memset(words_of(chunk) + chunk.words, 0, <size_t>(words - chunk.words) * 8)
    chunk.words = words
    return chunk


cdef Chunk *new_chunk(Pool *pool, Series *series, uint32_t size, uint32_t words) noexcept nogil:
    cdef Chunk *chunk = <Chunk *>allocate(pool, series, NULL, chunk_bytes(words))
    memset(chunk, 0, chunk_bytes(words))
    chunk.size, chunk.words, chunk.is_plain = size, words, series.options.is_plain
    return chunk


cdef Chunk *copy_chunk(Pool *pool, Series *series, const void *image) noexcept nogil:
    """The image may be unaligned."""
    cdef Chunk header
    memcpy(&header, image, sizeof(Chunk))
    header.words = words_needed(header.last.bits)
    cdef Chunk *chunk = <Chunk *>allocate(pool, series, NULL, chunk_bytes(header.words))
    memcpy(chunk, image, chunk_bytes(header.words))
    chunk.words = header.words
    return chunk


cdef uint64_t index_bytes(const Series *series) noexcept nogil:
    cdef const Bytes *labels = &series.fields[<int>LABELS]
    cdef uint64_t at = 0, total = INDEX_BYTES + labels.n if labels.n else 0
    while at < labels.n:
        at += 4 + load32(labels.data + at)
        total += INDEX_LABEL_BYTES
    return total


cdef void store_field(Pool *pool, Series *series, int field, const char *data,
                      size_t n) noexcept nogil:
    cdef Bytes *place = &series.fields[field]
    pool_discharge(pool, index_bytes(series))
    series.bytes -= index_bytes(series)
    release(pool, series, place.data)
    place[0] = Bytes(NULL, n)
    if n:
        place.data = <char *>memcpy(allocate(pool, series, NULL, n), data, n)
    pool_charge(pool, index_bytes(series))
    series.bytes += index_bytes(series)


cdef Series *series_new(Pool *pool, const Options *options) noexcept nogil:
    cdef Series *series = <Series *>pool_zeroed(pool, sizeof(Series))
    series.bytes = malloc_usable_size(series)
    series.options = options[0]
    return series


cdef void series_free(Pool *pool, Series *series) noexcept nogil:
    cdef uint32_t i
    if series.ticket != NULL:
        cancel_ticket(series.ticket)
    if pool.total != NULL:
        pool_discharge(pool, index_bytes(series))
    for i in range(series.count):
        pool_free(pool, chunk_at(series, i))
    for i in range(<uint32_t>FIELDS):
        pool_free(pool, series.fields[i].data)
    pool_free(pool, series.chunks)
    pool_free(pool, series)


cdef Series *series_copy(Pool *pool, const Series *series) noexcept nogil:
    cdef Series *copy = series_new(pool, &series.options)
    cdef uint32_t i
    for i in range(<uint32_t>FIELDS):
        store_field(pool, copy, i, series.fields[i].data, series.fields[i].n)
    if series.count:
        copy.chunks = <Chunk **>allocate(pool, copy, NULL, series.count * sizeof(Chunk *))
    for i in range(series.count):
        copy.chunks[i] = copy_chunk(pool, copy, chunk_at(series, i))
    copy.count = copy.capacity = series.count
    copy.samples = series.samples
    return copy


cdef inline bint has_stale_weight(const Series *series) noexcept nogil:
    return series.ticket != NULL and not (
        -UNWEIGHED_MAX <= <int64_t>series.samples - series.ticket.samples <= UNWEIGHED_MAX)


cdef inline void reweigh(Series *series) noexcept nogil:
    if unlikely(has_stale_weight(series)):
        weigh_ticket(series.ticket, series.samples)
        if series.count:
            offer_span(series.ticket.labels, series.ticket.label_bytes, series.samples,
                       chunk_at(series, 0).first_time, last_time(series))


# Announcing changes

cdef void record(const Pool *pool, const Series *series, Change change, uint32_t index,
                 const void *old, size_t n) noexcept nogil:
    cdef Record head = Record(change, index)
    cdef Buffer whole = Buffer(NULL, 0, 0)
    if is_observed(pool):
        buffer_append(&whole, &head, sizeof(head))
        buffer_append(&whole, old, n)
        before_edit(pool, series, whole.data, whole.used)
        buffer_free(&whole)


cdef inline void record_chunk(const Pool *pool, const Series *series, Change change,
                              uint32_t index) noexcept nogil:
    cdef const Chunk *chunk = chunk_at(series, index)
    record(pool, series, change, index, chunk, chunk_bytes(words_needed(chunk.last.bits)))


cdef void before_slots(const Pool *pool, const Series *series, uint32_t start,
                       uint32_t end) noexcept nogil:
    """Announce a change of the header, and of these elements of `chunks`."""
    cdef uint32_t slot
    if is_observed(pool):
        before_part(pool, series, 0)
        for slot in range(start, end):
            before_part(pool, series, slot + 1)


cdef void before_rules(Pool *pool, const Series *series) noexcept:
    before_part(pool, series, 0)
    record(pool, series, CHANGED_FIELD, LINKS, links_of(series), series.fields[<int>LINKS].n)


# The array of chunks. These functions announce parts, but write no undo records.

cdef void insert_chunk(Pool *pool, Series *series, uint32_t index, Chunk *chunk) noexcept nogil:
    cdef uint32_t end = series.first + series.count
    if index == 0 and series.first:
        before_slots(pool, series, series.first - 1, series.first)
        series.first -= 1
    else:
        if end == series.capacity and series.first > series.count:
            before_slots(pool, series, 0, end)
            memmove(series.chunks, series.chunks + series.first, series.count * sizeof(Chunk *))
            series.first, end = 0, series.count
        elif end == series.capacity:
            series.capacity = end + end // 2 + 1
            series.chunks = <Chunk **>allocate(
                pool, series, series.chunks, series.capacity * sizeof(Chunk *))
        before_slots(pool, series, series.first + index, end + 1)
        memmove(series.chunks + series.first + index + 1, series.chunks + series.first + index,
                (series.count - index) * sizeof(Chunk *))
    series.chunks[series.first + index] = chunk
    series.count += 1
    series.samples += chunk.count


cdef void remove_chunks(Pool *pool, Series *series, uint32_t index, uint32_t n,
                        bint announces_rest=True) noexcept nogil:
    cdef uint32_t slot, start = series.first + index
    before_slots(
        pool, series, start, series.first + series.count if index and announces_rest else start + n)
    for slot in range(start, start + n):
        series.samples -= series.chunks[slot].count
        release(pool, series, series.chunks[slot])
    series.count -= n
    if index == 0:
        series.first += n
    else:
        memmove(series.chunks + start, series.chunks + start + n,
                (series.count - index) * sizeof(Chunk *))


cdef void replace_chunk(Pool *pool, Series *series, uint32_t index, Chunk *chunk) noexcept nogil:
    cdef uint32_t slot = series.first + index
    before_slots(pool, series, slot, slot + 1)
    series.samples += <int64_t>chunk.count - <int64_t>series.chunks[slot].count
    release(pool, series, series.chunks[slot])
    series.chunks[slot] = chunk


cdef void series_revert(Pool *pool, void *value, const char *data, size_t n) noexcept:
    cdef Series *series = <Series *>value
    cdef uint32_t end = series.first + series.count
    cdef Record head
    cdef Coder before
    memcpy(&head, data, sizeof(head))
    data += sizeof(head)
    before_part(pool, series, 0)
    if head.change == APPENDED:
        before_slots(pool, series, end - 1, end)
        memcpy(&before, data, sizeof(before))
        chunk_retract(series.chunks[end - 1], &before)
        series.samples -= 1
    elif head.change == INSERTED:
        remove_chunks(pool, series, head.index, 1)
    elif head.change == REPLACED:
        replace_chunk(pool, series, head.index, copy_chunk(pool, series, data))
    elif head.change == REMOVED:
        insert_chunk(pool, series, head.index, copy_chunk(pool, series, data))
    elif head.change == CHANGED_OPTIONS:
        memcpy(&series.options, data, sizeof(Options))
    else:
        change_field(pool, series, head.index, data, n - sizeof(head))
        series_publish(series)
    reweigh(series)


# Options and fields

cdef void set_options(Pool *pool, Series *series, const Options *options) noexcept:
    before_part(pool, series, 0)
    record(pool, series, CHANGED_OPTIONS, 0, &series.options, sizeof(Options))
    series.options = options[0]


cdef void change_field(Pool *pool, Series *series, int field, const char *data,
                       size_t n) noexcept nogil:
    if field != LINKS and series.ticket != NULL:
        cancel_ticket(series.ticket)
        series.ticket = NULL
    store_field(pool, series, field, data, n)


cdef void set_field(Pool *pool, Series *series, Field field, const char *data, size_t n) noexcept:
    before_part(pool, series, 0)
    record(pool, series, CHANGED_FIELD, field, series.fields[<int>field].data,
           series.fields[<int>field].n)
    change_field(pool, series, field, data, n)


cdef void series_publish(Series *series) noexcept:
    if links_of(series) != NULL:
        mark_linked(series.fields[<int>NAME].data, series.fields[<int>NAME].n)
    if series.ticket == NULL and series.fields[<int>LABELS].n:
        series.ticket = issue_ticket(field_bytes(series, NAME), field_bytes(series, LABELS))
        reweigh(series)


# Reading

cdef uint32_t chunks_until(const Series *series, int64_t time) noexcept nogil:
    cdef uint32_t middle, low = 0, high = series.count
    while low < high:
        middle = low + (high - low) // 2
        if chunk_at(series, middle).first_time <= time:
            low = middle + 1
        else:
            high = middle
    return low


cdef void read_chunk(const Chunk *chunk, int64_t start, int64_t end, Buffer *out) noexcept nogil:
    cdef Sample *sample = <Sample *>buffer_reserve(out, chunk.count * sizeof(Sample))
    cdef Coder coder = first_of(chunk)
    cdef uint32_t left = chunk.count
    while coder.time <= end:
        if coder.time >= start:
            sample[0] = Sample(coder.time, as_double(coder.value))
            sample += 1
        left -= 1
        if left == 0:
            break
        read_next(chunk, &coder)
    out.used = <char *>sample - out.data


cdef bint sample_before(const Series *series, int64_t time, Sample *found) noexcept nogil:
    cdef uint32_t index = chunks_until(series, time - 1)
    if index == 0:
        return False
    cdef const Chunk *chunk = chunk_at(series, index - 1)
    cdef Coder coder = first_of(chunk)
    found[0] = Sample(chunk.last.time, as_double(chunk.last.value))
    while chunk.last.time >= time and coder.time < time:
        found[0] = Sample(coder.time, as_double(coder.value))
        read_next(chunk, &coder)
    return found.time >= retained_from(series)


cdef bint sample_after(const Series *series, int64_t time, Sample *found) noexcept nogil:
    time = max(time, retained_from(series) - 1)
    if time >= last_time(series):
        return False
    cdef uint32_t index = chunks_until(series, time)
    if index and chunk_at(series, index - 1).last.time > time:
        index -= 1
    cdef const Chunk *chunk = chunk_at(series, index)
    cdef Coder coder = first_of(chunk)
    while coder.time <= time:
        read_next(chunk, &coder)
    found[0] = Sample(coder.time, as_double(coder.value))
    return True


cdef bint verify(const Chunk *chunk, int64_t after, Coder *last) noexcept nogil:
    """Whether its bits are exactly its number of samples, ascending after this time."""
    cdef uint32_t left = chunk.count
    cdef Coder coder = first_of(chunk)
    while coder.time > after and coder.bits <= chunk.last.bits:
        left -= 1
        if left == 0:
            last[0] = coder
            return coder.bits == chunk.last.bits
        after = coder.time
        read_next(chunk, &coder)
    return False


# Changing samples

cdef bint load_chunk(Pool *pool, Series *series, const Chunk *header, const void *data) noexcept:
    cdef uint32_t bits = header.last.bits
    cdef Chunk *chunk = new_chunk(pool, series, header.size, words_needed(bits))
    cdef uint64_t *words = words_of(chunk)
    cdef Coder last
    memcpy(words, data, (bits + 7) // 8)
    words[bits // 64] = low_bits(words[bits // 64], bits % 64)
    chunk.count, chunk.last.bits = header.count, bits
    chunk.first_time = words[0] if chunk.is_plain else <uint64_t>header.first_time
    chunk.first_value = words[1] if chunk.is_plain else header.first_value
    if not verify(chunk, last_time(series), &last):
        release(pool, series, chunk)
        return False
    chunk.last = last
    insert_chunk(pool, series, series.count, chunk)
    return True


cdef inline Chunk *with_spare_words(Pool *pool, Series *series, Chunk *chunk,
                                    uint32_t most) noexcept nogil:
    cdef uint32_t needed = words_needed(chunk.last.bits)
    if likely(needed <= chunk.words):
        return chunk
    return with_words(pool, series, chunk, max(needed, min(needed + needed // 2, most)))


cdef void drop_chunks(Pool *pool, Series *series, uint32_t index, uint32_t n) noexcept nogil:
    """A listener may copy the series at any record, and then reverts only the earlier ones."""
    if n and not is_observed(pool):
        remove_chunks(pool, series, index, n)
        return
    cdef bint is_first = True
    while n:
        n -= 1
        record_chunk(pool, series, REMOVED, index + n if index else 0)
        remove_chunks(pool, series, index + n if index else 0, 1, is_first)
        is_first = False


cdef void series_append(Pool *pool, Series *series, Sample sample) noexcept:
    cdef uint32_t expired = 0, end = series.first + series.count
    cdef Chunk *chunk
    cdef Coder before
    if likely(series.count):
        chunk = series.chunks[end - 1]
        before = chunk.last
        chunk_append(chunk, &sample)
        if unlikely(chunk.last.bits > chunk.size * 8):
            chunk_retract(chunk, &before)
        else:
            if is_observed(pool):       # listeners must see it as it was
                chunk_retract(chunk, &before)
                before_slots(pool, series, end - 1, end)
                record(pool, series, APPENDED, 0, &before, sizeof(before))
                chunk_append(chunk, &sample)
            series.chunks[end - 1] = with_spare_words(
                pool, series, chunk, words_needed(chunk.size * 8))
            series.samples += 1
            reweigh(series)
            return
        while chunk_at(series, expired).last.time < retained_from(series):
            expired += 1
        drop_chunks(pool, series, 0, expired)
    record(pool, series, INSERTED, series.count, NULL, 0)
    chunk = new_chunk(pool, series, series.options.chunk_size, FIRST_WORDS)
    chunk_append(chunk, &sample)
    insert_chunk(pool, series, series.count, chunk)
    reweigh(series)


cdef inline Chunk *appended(Pool *pool, Series *series, Chunk *chunk, Sample sample) noexcept nogil:
    chunk_append(chunk, &sample)
    return with_spare_words(pool, series, chunk, <uint32_t>-1)


cdef Chunk *chunk_of(Pool *pool, Series *series, const Sample *samples, size_t n,
                     uint32_t size) noexcept nogil:
    """A chunk of at least this size. With 0, it gets the size that Redis gives half of a split."""
    cdef Chunk *chunk = new_chunk(pool, series, size, words_needed(size * 8) + FIRST_WORDS)
    cdef size_t i
    for i in range(n):
        chunk = appended(pool, series, chunk, samples[i])
    return finished(pool, series, chunk)


cdef Chunk *finished(Pool *pool, Series *series, Chunk *chunk) noexcept nogil:
    """Raise a rewritten chunk's size to its contents, and give back its spare words."""
    cdef uint32_t used = (chunk.last.bits + 7) // 8
    if chunk.size == 0 and not chunk.is_plain:
        chunk.size = (used + 9) // 8 * 8
    while chunk.size < used:
        chunk.size += sizeof(Sample) if chunk.is_plain else <size_t>GROWTH_BYTES
    return with_words(pool, series, chunk, words_needed(chunk.last.bits))


cdef void rewrite(Pool *pool, Series *series, uint32_t index, const Sample *samples, size_t n,
                  uint32_t size) noexcept nogil:
    record_chunk(pool, series, REPLACED, index)
    replace_chunk(pool, series, index, chunk_of(pool, series, samples, n, size))


cdef void split(Pool *pool, Series *series, uint32_t index, Buffer *scratch) noexcept nogil:
    cdef size_t n = chunk_at(series, index).count, kept = n - n // 2
    read_chunk(chunk_at(series, index), 0, INT64_MAX, scratch)
    rewrite(pool, series, index, <Sample *>scratch.data, kept, 0)
    record(pool, series, INSERTED, index + 1, NULL, 0)
    insert_chunk(
        pool, series, index + 1, chunk_of(pool, series, <Sample *>scratch.data + kept, n - kept, 0))
    scratch.used = 0


cdef bint resolve(double *stored, double value, uint32_t policy) noexcept nogil:
    """Apply a duplicate policy. False: it refuses the value."""
    if policy == POLICY_LAST:
        stored[0] = stored[0] if isnan(value) else value
    elif policy == POLICY_FIRST:
        stored[0] = value if isnan(stored[0]) else stored[0]
    elif policy <= POLICY_BLOCK or (isnan(value) != 0) != (isnan(stored[0]) != 0):
        return False
    elif policy == POLICY_SUM:
        stored[0] += value
    elif value < stored[0] if policy == POLICY_MIN else value > stored[0]:
        stored[0] = value
    return True


cdef void copy_bits(Chunk *target, const Chunk *source, uint32_t at, uint32_t end) noexcept nogil:
    """Append these bits. `target` has the words for them."""
    cdef uint32_t n
    while at < end:
        n = min(end - at, <uint32_t>64)
        put_bits(words_of(target), &target.last, low_bits(peek_bits(words_of(source), at), n), n)
        at += n


cdef Chunk *extended(Pool *pool, Series *series, Chunk *chunk, const Chunk *source, Coder coder,
                     uint32_t left) noexcept nogil:
    """Append the last `left` samples of `source`, which follow `coder`.

    They are encoded only until both coders are in the same state, after which the bits are equal.
    """
    while left and (chunk.last.interval != coder.interval or chunk.last.value != coder.value
                    or chunk.last.leading != coder.leading
                    or chunk.last.trailing != coder.trailing):
        read_next(source, &coder)
        chunk = appended(pool, series, chunk, Sample(coder.time, as_double(coder.value)))
        left -= 1
    cdef uint32_t bits = chunk.last.bits + source.last.bits - coder.bits
    if left:
        chunk = with_words(pool, series, chunk, words_needed(bits))
        copy_bits(chunk, source, coder.bits, source.last.bits)
        chunk.count += left
        chunk.last = source.last
        chunk.last.bits = bits
    return chunk


cdef Chunk *spliced(Pool *pool, Series *series, const Chunk *source, Sample sample,
                    uint32_t policy) noexcept nogil:
    """A copy of a chunk with this sample, or NULL if the duplicate policy refuses it.

    Equal values put 20,000 samples into a chunk, so only those near the new one are encoded again.
    """
    cdef Coder before = source.last, coder = first_of(source)
    cdef uint32_t kept = source.count if sample.time > source.last.time else 0
    while kept < source.count and coder.time < sample.time:
        before = coder
        kept += 1
        read_next(source, &coder)
    cdef Sample following = Sample(coder.time, as_double(coder.value))
    cdef bint is_duplicate = following.time == sample.time
    if is_duplicate and not resolve(&following.value, sample.value, policy):
        return NULL
    cdef Chunk *chunk = new_chunk(pool, series, source.size, words_needed(source.last.bits))
    if kept:
        copy_bits(chunk, source, 0, before.bits)
        chunk.first_time, chunk.first_value = source.first_time, source.first_value
        chunk.count, chunk.last = kept, before
    if not is_duplicate:
        chunk = appended(pool, series, chunk, sample)
    if kept < source.count:
        chunk = appended(pool, series, chunk, following)
        chunk = extended(pool, series, chunk, source, coder, source.count - kept - 1)
    return finished(pool, series, chunk)


cdef bint series_upsert(Pool *pool, Series *series, Sample sample, uint32_t policy) noexcept:
    cdef uint32_t index = max(chunks_until(series, sample.time), <uint32_t>1) - 1
    cdef const Chunk *chunk = chunk_at(series, index)
    cdef Buffer scratch = Buffer(NULL, 0, 0)
    if chunk.count > 1 and chunk.size > series.options.chunk_size * 1.2:
        read_chunk(chunk, sample.time, sample.time, &scratch)
        if scratch.used and not resolve(&(<Sample *>scratch.data).value, sample.value, policy):
            buffer_free(&scratch)
            return False
        scratch.used = 0
        split(pool, series, index, &scratch)
        index += sample.time >= chunk_at(series, index + 1).first_time
        chunk = chunk_at(series, index)
        buffer_free(&scratch)
    cdef Chunk *changed = spliced(pool, series, chunk, sample, policy)
    if changed == NULL:
        return False
    record_chunk(pool, series, REPLACED, index)
    replace_chunk(pool, series, index, changed)
    reweigh(series)
    return True


cdef void delete_inside(Pool *pool, Series *series, uint32_t index, int64_t start,
                        int64_t end) noexcept nogil:
    """The chunk has samples outside the range."""
    cdef const Chunk *chunk = chunk_at(series, index)
    cdef Buffer kept = Buffer(NULL, 0, 0)
    read_chunk(chunk, 0, start - 1, &kept)
    if end < chunk.last.time:
        read_chunk(chunk, end + 1, INT64_MAX, &kept)
    if kept.used < chunk.count * sizeof(Sample):
        rewrite(pool, series, index, <Sample *>kept.data, kept.used // sizeof(Sample), chunk.size)
    buffer_free(&kept)


cdef uint64_t series_delete(Pool *pool, Series *series, int64_t start, int64_t end) noexcept:
    cdef uint64_t before = series.samples
    cdef uint32_t low = chunks_until(series, start - 1), high = chunks_until(series, end)
    if start > end:
        return 0
    if low and chunk_at(series, low - 1).last.time >= start:
        delete_inside(pool, series, low - 1, start, end)
    if high > low and chunk_at(series, high - 1).last.time > end:
        high -= 1
        delete_inside(pool, series, high, start, end)
    drop_chunks(pool, series, low, high - low)
    reweigh(series)
    return before - series.samples


cdef bint has_valid_chunk(const Series *series, uint32_t index) noexcept:
    cdef const Chunk *chunk = chunk_at(series, index)
    cdef uint32_t at, bits = chunk.last.bits
    cdef Coder last
    if (chunk.count == 0 or bits > chunk.size * 8 or chunk.words < words_needed(bits)
            or chunk.is_plain != series.options.is_plain
            or words_of(chunk)[bits // 64] >> bits % 64):
        return False
    for at in range(bits // 64 + 1, chunk.words):
        if words_of(chunk)[at]:
            return False
    return (
        verify(chunk, chunk_at(series, index - 1).last.time if index else -1, &last)
        and last.time == chunk.last.time and last.value == chunk.last.value
        and last.interval == chunk.last.interval and last.leading == chunk.last.leading
        and last.trailing == chunk.last.trailing)


cdef int series_check(const Series *series) except -1:
    cdef uint64_t samples = 0
    cdef uint64_t size = malloc_usable_size(series) + malloc_usable_size(series.chunks)
    cdef uint32_t i
    for i in range(series.count):
        if not has_valid_chunk(series, i):
            raise AssertionError(f"chunk {i} of a time series is invalid")
        samples += chunk_at(series, i).count
        size += malloc_usable_size(chunk_at(series, i))
    for i in range(<uint32_t>FIELDS):
        size += malloc_usable_size(series.fields[i].data)
    if (samples != series.samples or size + index_bytes(series) != series.bytes
            or series.first + series.count > series.capacity or has_stale_weight(series)):
        raise AssertionError("the totals of a time series do not match its chunks")
    return 0
