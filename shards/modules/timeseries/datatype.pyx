"""The hooks of the time series type, with RedisTimeSeries's RDB layout
(docs/internals/formats.md)."""

from shards.modules.timeseries import peers

cimport cython
from libc.float cimport DBL_MAX
from libc.stdint cimport INT64_MAX, UINT32_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memset

from persistence.migration.streaming cimport Receiver, register_streaming
from persistence.rdb.module_io cimport (
    load_double, load_failed, load_string, load_unsigned, save_double, save_string, save_unsigned,
)
from persistence.rdb.reader cimport Reader, Text, is_dry_run, read_length, text_free
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport load32
from shards.memory.allocation cimport Pool
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.aggregate cimport (
    AVG, COUNT_ALL, COUNT_NAN, FIRST, MAX, MIN, RANGE, STD_P, TWA, VAR_S, Aggregate, reset,
)
from shards.modules.timeseries.chunk cimport NO_WINDOW, PLAIN_BITS, Chunk, Sample, words_of
from shards.modules.timeseries.series cimport (
    LABELS, LINKS, NAME, NO_BUCKET, POLICY_BLOCK, POLICY_SUM, Bytes, Links, Options, Rule, Series,
    chunk_at, field_bytes, last_sample, links_of, load_chunk, read_chunk, retained_from, rule_count,
    rules_in, series_check, series_copy, series_delete, series_free, series_new, series_publish,
    series_revert, set_field,
)
from shards.types cimport naming
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport VERSION_BITS, register_type

cdef enum:
    OPTION_PLAIN = 1
    OPTION_COMPRESSED = 2
    VERSION_WITH_IGNORE = 8
    VERSION_WITH_NAN = 9
    CHUNK_SIZE_MIN = 16
    CHUNK_SIZE_MAX = 4 << 20    # of the option
    CHUNK_BYTES_MAX = 32 << 20  # a rewrite may make a chunk exceed its configured size
    FIELD_BYTES_MAX = 1 << 30


# Encoding

cdef void save_state(Encoder *encoder, const Aggregate *state) noexcept nogil:
    cdef uint32_t kind = state.kind
    save_double(encoder, state.value)
    if kind == MIN or kind == MAX or kind == RANGE:
        save_double(encoder, state.other)
    elif kind == AVG:
        save_double(encoder, state.count)
        save_unsigned(encoder, state.flag)
    elif kind == FIRST:
        save_unsigned(encoder, not state.flag)
    elif STD_P <= kind <= VAR_S:
        save_double(encoder, state.other)
        save_unsigned(encoder, state.count)
    elif kind == TWA:
        save_unsigned(encoder, state.previous_time)
        save_double(encoder, state.other)
        save_unsigned(encoder, state.start)
        save_unsigned(encoder, state.end)
        save_unsigned(encoder, state.first_time)
        save_unsigned(encoder, state.last_time)
        save_unsigned(encoder, not state.flag)
        save_unsigned(encoder, state.count)
        save_unsigned(encoder, False)


cdef void save_source(Encoder *encoder, const Links *links) noexcept nogil:
    cdef bint has_source = links != NULL and links.source_bytes != 0
    save_unsigned(encoder, has_source)
    if has_source:
        save_string(encoder, rules_in(links) + links.rules, links.source_bytes - 1)


cdef uint32_t version_for(const void *value) noexcept nogil:
    """The older one if possible. Redis before 8.6 would crash on a countnan or countall rule."""
    cdef const Series *series = <const Series *>value
    cdef uint32_t i
    for i in range(0 if naming.omits_links else rule_count(series)):
        if rules_in(links_of(series))[i].state.kind >= COUNT_NAN:
            return VERSION_WITH_NAN
    return VERSION_WITH_IGNORE


cdef void save_rules(Encoder *encoder, const Links *links, uint32_t version) noexcept nogil:
    cdef uint32_t count = links.rules if links != NULL else 0, i
    cdef const Rule *rule
    save_unsigned(encoder, count)
    for i in range(count):
        rule = &rules_in(links)[i]
        save_string(encoder, <const char *>links + rule.name_at, rule.name_bytes)
        save_unsigned(encoder, rule.duration)
        save_unsigned(encoder, rule.alignment)
        save_unsigned(encoder, rule.state.kind)
        save_unsigned(encoder, rule.bucket)
        if version >= VERSION_WITH_NAN:
            save_unsigned(encoder, rule.bucket != NO_BUCKET)
        save_state(encoder, &rule.state)


cdef void save_labels(Encoder *encoder, const Bytes *labels) noexcept nogil:
    cdef size_t at = 0, words = 0
    while at < labels.n:
        at += 4 + load32(labels.data + at)
        words += 1
    save_unsigned(encoder, words // 2)
    at = 0
    while at < labels.n:
        save_string(encoder, labels.data + at + 4, load32(labels.data + at))
        at += 4 + load32(labels.data + at)


cdef void save_chunk(Encoder *encoder, const Chunk *chunk) noexcept nogil:
    cdef Buffer padded = Buffer(NULL, 0, 0)
    if chunk.is_plain:
        save_unsigned(encoder, chunk.first_time)
        save_unsigned(encoder, chunk.count)
        save_unsigned(encoder, chunk.size)
    else:
        save_unsigned(encoder, chunk.size)
        save_unsigned(encoder, chunk.count)
        save_unsigned(encoder, chunk.last.bits)
        save_unsigned(encoder, chunk.first_value)
        save_unsigned(encoder, chunk.first_time)
        save_unsigned(encoder, chunk.last.time)
        save_unsigned(encoder, chunk.last.interval)
        save_unsigned(encoder, chunk.last.value)
        save_unsigned(encoder, chunk.last.leading)
        save_unsigned(encoder, chunk.last.trailing)
    memset(buffer_reserve(&padded, chunk.size), 0, chunk.size)
    buffer_append(&padded, words_of(chunk), (chunk.last.bits + 7) // 8)
    save_string(encoder, padded.data, chunk.size)
    buffer_free(&padded)


cdef void save_header(Encoder *encoder, const Series *series) noexcept nogil:
    cdef const Options *options = &series.options
    cdef const Links *links = NULL if naming.omits_links else links_of(series)
    cdef const Bytes *name = &series.fields[<int>NAME]
    cdef const char *nothing = b""
    cdef Chunk empty
    save_string(encoder, name.data if name.n else nothing, name.n)
    save_unsigned(encoder, options.retention)
    save_unsigned(encoder, options.chunk_size)
    save_unsigned(encoder, OPTION_PLAIN if options.is_plain else OPTION_COMPRESSED)
    save_unsigned(encoder, last_sample(series).time)
    save_double(encoder, last_sample(series).value)
    save_unsigned(encoder, series.samples)
    save_unsigned(encoder, options.policy)
    save_source(encoder, links)
    save_unsigned(encoder, options.ignored_interval)
    save_double(encoder, options.ignored_change)
    save_labels(encoder, &series.fields[<int>LABELS])
    save_rules(encoder, links, version_for(series))
    save_unsigned(encoder, max(series.count, <uint32_t>1))
    if series.count == 0:       # Redis always has a chunk
        memset(&empty, 0, sizeof(empty))
        empty.size, empty.is_plain = options.chunk_size, options.is_plain
        empty.last.leading = empty.last.trailing = NO_WINDOW
        save_chunk(encoder, &empty)


cdef uint32_t part_count(const void *value) noexcept nogil:
    return 1 + (<const Series *>value).first + (<const Series *>value).count


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    cdef const Series *series = <const Series *>value
    if part == 0:
        save_header(encoder, series)
    elif series.first < part <= series.first + series.count:
        save_chunk(encoder, series.chunks[part - 1])


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef uint32_t part
    for part in range(part_count(value)):
        encode_part(encoder, value, part)


# Decoding

cdef uint64_t load_number(Decoder *decoder, uint64_t low, uint64_t high) except? 0:
    cdef uint64_t number = load_unsigned(decoder)
    if load_failed(decoder) or not low <= number <= high:
        raise ValueError("a number in a time series is out of range")
    return number


cdef bytes load_bytes(Decoder *decoder):
    cdef Text text
    if not load_string(decoder, &text):
        raise ValueError("a string is missing from a time series")
    try:
        return (<const char *>text.data)[:text.n]
    finally:
        text_free(&text)


cdef bint load_state(Decoder *decoder, Aggregate *state) except -1:
    """Returns False if it certainly has no samples."""
    cdef uint32_t kind = state.kind
    cdef double count
    state.value = load_double(decoder)
    if kind == MIN or kind == MAX or kind == RANGE:
        state.other = load_double(decoder)
        return state.value != -DBL_MAX or state.other != DBL_MAX
    if kind == FIRST:
        state.flag = not load_unsigned(decoder)
        return state.flag
    if kind == AVG:
        count = load_double(decoder)
        if not 0 <= count < <double>INT64_MAX:
            raise ValueError("the count of an average is out of range")
        state.count, state.flag = <uint64_t>count, load_unsigned(decoder) != 0
    elif STD_P <= kind <= VAR_S:
        state.other = load_double(decoder)
        state.count = load_unsigned(decoder)
    elif kind == TWA:
        state.previous_time = min(load_unsigned(decoder), <uint64_t>INT64_MAX)
        state.other = load_double(decoder)
        state.start = min(load_unsigned(decoder), <uint64_t>INT64_MAX)
        state.end = min(load_unsigned(decoder), <uint64_t>INT64_MAX)
        state.first_time = min(load_unsigned(decoder), <uint64_t>INT64_MAX)
        state.last_time = min(load_unsigned(decoder), <uint64_t>INT64_MAX)
        state.flag = not load_unsigned(decoder)
        state.count = load_unsigned(decoder)
        load_unsigned(decoder)
    else:
        return True
    return state.count != 0


cdef bytes load_links(Decoder *decoder, bytes source):
    cdef Links links = Links(0 if source is None else len(source) + 1,
                             load_number(decoder, 0, FIELD_BYTES_MAX // sizeof(Rule)))
    cdef size_t at = sizeof(Links) + <size_t>links.rules * sizeof(Rule) + len(source or b"")
    cdef list rules = [], names = []
    cdef bint has_samples
    cdef Rule rule
    for _ in range(links.rules):
        name = load_bytes(decoder)
        rule.name_at, rule.name_bytes = at, len(name)
        at += len(name)
        rule.duration = load_number(decoder, 1, INT64_MAX)
        rule.alignment = load_number(decoder, 0, INT64_MAX)
        reset(&rule.state, load_number(decoder, MIN, COUNT_ALL))
        rule.bucket = max(<int64_t>load_unsigned(decoder), <int64_t>NO_BUCKET)
        has_samples = decoder.version < VERSION_WITH_NAN or load_unsigned(decoder)
        if not (load_state(decoder, &rule.state) and has_samples):
            rule.bucket = NO_BUCKET
            reset(&rule.state, rule.state.kind)
        rules.append((<const char *>&rule)[:sizeof(Rule)])
        names.append(name)
    if at > FIELD_BYTES_MAX:
        raise ValueError("the rules of a time series are too large")
    if source is None and not rules:
        return b""
    return b"".join([(<const char *>&links)[:sizeof(Links)], *rules, source or b"", *names])


cdef bytes load_labels(Decoder *decoder):
    cdef list words = []
    cdef uint32_t n
    for _ in range(2 * load_number(decoder, 0, FIELD_BYTES_MAX)):
        word = load_bytes(decoder)
        if len(word) > FIELD_BYTES_MAX:
            raise ValueError("a label is too long")
        n = len(word)
        words += (<const char *>&n)[:4], word
    return b"".join(words)


cdef int load_one_chunk(Decoder *decoder, Series *series) except -1:
    """What follows from the samples is computed again, not trusted."""
    cdef Chunk header
    cdef Text text
    if series.options.is_plain:
        load_unsigned(decoder)
        header.count = load_number(decoder, 0, CHUNK_BYTES_MAX // sizeof(Sample))
        header.size = load_number(decoder, 0, CHUNK_BYTES_MAX)
        header.last.bits = header.count * PLAIN_BITS
    else:
        header.size = load_number(decoder, 0, CHUNK_BYTES_MAX)
        header.count = load_number(decoder, 0, UINT32_MAX)
        header.last.bits = load_number(decoder, 0, CHUNK_BYTES_MAX * 8)
        header.first_value = load_unsigned(decoder)
        header.first_time = load_unsigned(decoder)
        for _ in range(5):
            load_unsigned(decoder)
    if not load_string(decoder, &text):
        raise ValueError("a chunk is missing from a time series")
    cdef bint is_valid = text.n == header.size and header.last.bits <= header.size * 8 and (
        header.count == 0 or load_chunk(decoder.pool, series, &header, text.data))
    text_free(&text)
    if not is_valid:
        raise ValueError("a chunk of a time series is invalid")
    return 0


cdef Series *load_header(Decoder *decoder, uint64_t *chunks) except NULL:
    """A series without samples, and the number of chunks that follow."""
    cdef Options options = Options(0, 0, 0, 0, 0, False)
    cdef bytes name = load_bytes(decoder)
    options.retention = load_number(decoder, 0, INT64_MAX)
    options.chunk_size = load_number(decoder, CHUNK_SIZE_MIN, CHUNK_SIZE_MAX)
    options.is_plain = load_unsigned(decoder) & OPTION_PLAIN
    load_unsigned(decoder)      # the last sample, and the number of samples
    load_double(decoder)
    load_unsigned(decoder)
    options.policy = load_number(decoder, 0, POLICY_SUM)
    cdef bytes source = load_bytes(decoder) if load_unsigned(decoder) else None
    if decoder.version >= VERSION_WITH_IGNORE:
        options.ignored_interval = load_number(decoder, 0, INT64_MAX)
        options.ignored_change = load_double(decoder)
    cdef bytes labels = load_labels(decoder), links = load_links(decoder, source)
    chunks[0] = load_number(decoder, 0, INT64_MAX)
    cdef Series *series = series_new(decoder.pool, &options)
    set_field(decoder.pool, series, NAME, name, len(name))
    set_field(decoder.pool, series, LABELS, labels, len(labels))
    set_field(decoder.pool, series, LINKS, links, len(links))
    return series


cdef void *decode(Decoder *decoder) except? NULL:
    cdef uint64_t chunks
    cdef Series *series = load_header(decoder, &chunks)
    try:
        for _ in range(chunks):
            load_one_chunk(decoder, series)
            if is_dry_run(<Reader *>decoder.reader) and series.count > 1:
                series_delete(decoder.pool, series, 0, chunk_at(series, 0).last.time)
    except BaseException:
        series_free(decoder.pool, series)
        raise
    return series


@cython.final
@cython.internal
cdef class PartReceiver(Receiver):
    """Builds a series from the parts that another shard has encoded."""

    cdef uint64_t chunks_left

    cdef bint read(self, Pool *pool, const char *data, size_t n) except -1:
        cdef Reader reader
        cdef Decoder decoder
        memset(&reader, 0, sizeof(reader))
        memset(&decoder, 0, sizeof(decoder))
        reader.p, reader.end = <const uint8_t *>data, <const uint8_t *>data + n
        decoder.reader, decoder.pool = &reader, pool
        if self.value == NULL:
            decoder.version = read_length(&reader) & ((1 << VERSION_BITS) - 1)
            self.value = load_header(&decoder, &self.chunks_left)
        while self.chunks_left and reader.p < reader.end:
            load_one_chunk(&decoder, <Series *>self.value)
            self.chunks_left -= 1
        return self.chunks_left != 0


# Other hooks

cdef void free_value(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    series_free(pool, <Series *>value)


cdef void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    return series_copy(pool, <const Series *>value)


cdef uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Series *>value).bytes


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Series *>value).samples


cdef uint64_t effort(EntryEncoding encoding, const void *value) noexcept nogil:
    return (<const Series *>value).count + 1


cdef int check(EntryEncoding encoding, const void *value) except -1:
    return series_check(<const Series *>value)


cdef bytes contents(const void *value):
    """It leaves out the key's name, expired samples, and how the others are cut into chunks."""
    cdef const Series *series = <const Series *>value
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef Encoder encoder
    cdef uint32_t i
    memset(&encoder, 0, sizeof(encoder))
    encoder.out = &out
    save_unsigned(&encoder, series.options.retention)
    save_unsigned(&encoder, series.options.chunk_size)
    save_unsigned(&encoder, series.options.is_plain)
    save_unsigned(&encoder, series.options.policy or POLICY_BLOCK)
    save_unsigned(&encoder, series.options.ignored_interval)
    save_double(&encoder, series.options.ignored_change)
    save_labels(&encoder, &series.fields[<int>LABELS])
    save_source(&encoder, links_of(series))
    save_rules(&encoder, links_of(series), VERSION_WITH_IGNORE)
    cdef Buffer samples = Buffer(NULL, 0, 0)
    for i in range(series.count):
        read_chunk(chunk_at(series, i), retained_from(series), INT64_MAX, &samples)
    try:
        return out.data[:out.used] + samples.data[:samples.used]
    finally:
        buffer_free(&out)
        buffer_free(&samples)


cdef void stored(Pool *pool, void *value, const char *key, size_t n) noexcept:
    """Under another name it loses its links, as COPY and RESTORE need. RENAME puts them back."""
    cdef Series *series = <Series *>value
    cdef const Bytes *name = &series.fields[<int>NAME]
    if name.n != n or (n and memcmp(name.data, key, n)):
        set_field(pool, series, NAME, key, n)
        if links_of(series) != NULL:
            set_field(pool, series, LINKS, NULL, 0)
    series_publish(series)


cdef object renaming(object ctx, void *value, bytes old, bytes new):
    if links_of(<Series *>value) == NULL:
        return None
    return peers.before_rename(ctx, old, new, field_bytes(<Series *>value, LINKS))


cdef const char *source_name(const void *value, size_t *n) noexcept nogil:
    cdef const Links *links = links_of(<const Series *>value)
    if links == NULL or links.source_bytes == 0:
        return NULL
    n[0] = links.source_bytes - 1
    return <const char *>(rules_in(links) + links.rules)


cdef DataType hooks
hooks.memory.free = free_value
hooks.memory.copy = copy
hooks.memory.footprint = footprint
hooks.memory.length = length
hooks.memory.effort = effort
hooks.keeps_empty = True
hooks.encode = encode
hooks.decode = decode
hooks.contents = contents
hooks.check = check
hooks.revert = series_revert
hooks.part_count = part_count
hooks.encode_part = encode_part
register_type("TSDB-TYPE", &hooks)
register_streaming(structure.SERIES_TYPE, None, PartReceiver)
naming.naming_hooks[<int>structure.SERIES_TYPE].stored = stored
naming.naming_hooks[<int>structure.SERIES_TYPE].renaming = renaming
naming.naming_hooks[<int>structure.SERIES_TYPE].source = source_name
naming.naming_hooks[<int>structure.SERIES_TYPE].version = version_for
