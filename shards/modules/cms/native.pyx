"""The count-min sketch type, with RedisBloom's counters and RDB layout, and the CMS.* handlers.

One table holds `depth` rows of `width` saturating 32-bit counters.
"""

from libc.math cimport ceil, log10f
from libc.stdint cimport INT64_MAX, UINT32_MAX, int64_t, uint32_t, uint64_t

from persistence.migration.streaming cimport register_table_streaming
from persistence.rdb.module_io cimport load_unsigned, save_string, save_unsigned
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_double, parse_int64
from protocol.reply cimport reply_header, reply_integer
from shards.commands.arguments_native cimport fail, fail_arity, read_at_least
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport Entry, EntryType
from shards.keyspace.store cimport Key, store_read, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_log, shard_log_arg, shard_log_number,
    shard_logs,
)
from shards.memory.allocation cimport Pool
from shards.modules.sketch.admission cimport NO_ROOM, has_room
from shards.modules.sketch.handlers cimport (
    create_key, mark_changed, pool_of, reply_field, reply_map, reply_status, value_or_error,
)
from shards.modules.sketch.murmur32 cimport murmur32
from shards.modules.sketch.tables cimport (
    Sketch, append_table, before_bytes, before_header, grid_fits, load_table, save_table_part,
    set_sketch_hooks, sketch_free, sketch_is_valid, sketch_new, sketch_write,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport register_type

cdef extern from *:
    bint product_overflows "__builtin_mul_overflow"(uint64_t, int64_t, int64_t *) noexcept nogil
    bint sum_overflows "__builtin_add_overflow"(int64_t, int64_t, int64_t *) noexcept nogil

cdef enum:
    MERGE_STEP = 256            # counters

cdef struct CountMin:           # the header
    uint64_t width
    uint64_t depth
    uint64_t total

cdef struct Source:             # of a merge
    const uint32_t *counters
    uint64_t total
    int64_t weight


cdef inline CountMin *header_of(const void *value) noexcept nogil:
    return <CountMin *>(<const Sketch *>value).header


cdef inline uint64_t planned_bytes(const CountMin *header) noexcept nogil:
    """The size of the table; 0 if the dimensions are invalid."""
    if not grid_fits(header.width, header.depth, sizeof(uint32_t)):
        return 0
    return header.width * header.depth * sizeof(uint32_t)


cdef inline uint32_t *counter_of(const Sketch *sketch, uint32_t row, const Arg *item) noexcept:
    cdef uint32_t width = header_of(sketch).width
    cdef uint32_t column = murmur32(item.data, item.length, row) % width
    return <uint32_t *>sketch.tables.data + row * width + column


cdef uint32_t increase(Pool *pool, Sketch *sketch, const Arg *item, uint64_t amount) noexcept:
    """Returns the new estimate. O(depth)"""
    cdef uint32_t row, least = UINT32_MAX
    cdef uint32_t *counter
    for row in range(header_of(sketch).depth):
        counter = counter_of(sketch, row, item)
        before_bytes(pool, sketch, 0, counter, sizeof(uint32_t))
        counter[0] = min(counter[0] + amount, <uint64_t>UINT32_MAX)
        least = min(least, counter[0])
    before_header(pool, sketch)
    header_of(sketch).total += amount
    return least


cdef inline bint accumulate(int64_t *total, uint64_t count, int64_t weight) noexcept:
    cdef int64_t term
    return not (product_overflows(count, weight, &term) or sum_overflows(total[0], term, total))


cdef bint weigh(const Source *sources, size_t count, uint64_t first, size_t n,
                uint32_t *sums) noexcept:
    """Compute `n` counters of a merge. False: one is out of range."""
    cdef int64_t total
    cdef size_t i, j
    for i in range(n):
        total = 0
        for j in range(count):
            if not accumulate(&total, sources[j].counters[first + i], sources[j].weight):
                return False
        if <uint64_t>total > UINT32_MAX:
            return False
        sums[i] = total
    return True


cdef bint merge_into(Pool *pool, Sketch *target, const Source *sources, size_t count) noexcept:
    """The first pass only checks, so an overflow changes nothing. O(size x sources)"""
    cdef uint64_t cells = target.table_bytes // sizeof(uint32_t), first, n
    cdef uint32_t sums[MERGE_STEP]
    cdef int64_t total = 0
    cdef size_t i, writes
    for i in range(count):
        if not accumulate(&total, sources[i].total, sources[i].weight):
            return False
    if total < 0:
        return False
    for writes in range(2):
        first = 0
        while first < cells:
            n = min(cells - first, <uint64_t>MERGE_STEP)
            if not weigh(sources, count, first, n, sums):
                return False
            if writes:
                sketch_write(pool, target, 0, first * sizeof(uint32_t), <const char *>sums,
                             n * sizeof(uint32_t))
            first += n
    before_header(pool, target)
    header_of(target).total = total
    return True


# Hooks

cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return header_of(value).width * header_of(value).depth


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    if part:
        save_table_part(encoder, (<const Sketch *>value).tables, part)
    else:
        save_unsigned(encoder, header_of(value).width)
        save_unsigned(encoder, header_of(value).depth)
        save_unsigned(encoder, header_of(value).total)


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef const Sketch *sketch = <const Sketch *>value
    encode_part(encoder, value, 0)
    save_string(encoder, sketch.tables.data, sketch.tables.size)


cdef void *decode(Decoder *decoder) except? NULL:
    cdef CountMin header
    header.width = load_unsigned(decoder)
    header.depth = load_unsigned(decoder)
    header.total = load_unsigned(decoder)
    cdef Sketch *sketch = sketch_new(decoder.pool, &header, sizeof(header))
    if load_table(decoder, sketch, planned_bytes(&header)):
        return sketch
    sketch_free(decoder.pool, sketch)
    return NULL


cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef const Sketch *sketch = <const Sketch *>value
    if not sketch_is_valid(sketch) or sketch.table_bytes != planned_bytes(header_of(value)):
        raise AssertionError("the counters of a count-min sketch do not match its header")
    return 0


cdef DataType hooks
set_sketch_hooks(&hooks)
hooks.memory.length = length
hooks.encode = encode
hooks.encode_part = encode_part
hooks.decode = decode
hooks.check = check
cdef EntryType TYPE = register_type("CMSk-TYPE", &hooks)
register_table_streaming(TYPE)


# Handlers

cdef inline Sketch *sketch_in(const Entry *entry, Buffer *out) noexcept:
    return <Sketch *>value_or_error(entry, TYPE, out, b"CMS: key does not exist")


cdef int create(Context ctx, Shard *shard, const Argv *argv, Buffer *out, double width,
                double depth) except -1:
    """It is logged by its dimensions, since logarithms may round differently elsewhere."""
    if not 1 <= width * depth < <double>INT64_MAX:
        return fail(out, b"CMS: invalid init arguments")
    cdef CountMin header = CountMin(<uint64_t>width, <uint64_t>depth, 0)
    if not has_room(ctx, planned_bytes(&header)):
        return fail(out, NO_ROOM)
    cdef Sketch *sketch = sketch_new(pool_of(shard, argv), &header, sizeof(header))
    if not append_table(pool_of(shard, argv), sketch, planned_bytes(&header)):
        sketch_free(pool_of(shard, argv), sketch)
        return fail(out, b"CMS: Insufficient memory to create the key")
    create_key(shard, argv, TYPE, sketch)
    if shard_logs(shard):
        shard_log(shard, 4, b"CMS.INITBYDIM", 13)
        shard_log_arg(shard, &argv.args[1])
        shard_log_number(shard, header.width)
        shard_log_number(shard, header.depth)
    return reply_status(out, b"OK")


cdef int initbydim(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef int64_t width, depth
    if store_write(shard.store, &argv.key) != NULL:
        return fail(out, b"CMS: key already exists")
    if (read_at_least(&argv.args[2], 1, &width, out, b"CMS: invalid width")
            and read_at_least(&argv.args[3], 1, &depth, out, b"CMS: invalid depth")):
        create(ctx, shard, argv, out, width, depth)
    return NATIVE_DONE


cdef inline bint parse_fraction(const Arg *arg, double *value) noexcept:
    return parse_double(arg.data, arg.length, value) and 0 < value[0] < 1


cdef int initbyprob(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef double error, probability
    if store_write(shard.store, &argv.key) != NULL:
        return fail(out, b"CMS: key already exists")
    if not parse_fraction(&argv.args[2], &error):
        return fail(out, b"CMS: invalid overestimation value")
    if not parse_fraction(&argv.args[3], &probability):
        return fail(out, b"CMS: invalid prob value")
    # Single precision gives the depth that a RedisBloom primary has chosen.
    return create(ctx, shard, argv, out, ceil(2 / error), ceil(log10f(probability) / log10f(0.5)))


cdef int incrby(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t i, estimate
    cdef int64_t amount
    if argv.argc % 2:
        return fail_arity(out, argv)
    cdef Sketch *sketch = sketch_in(store_write(shard.store, &argv.key), out)
    if sketch == NULL:
        return NATIVE_DONE
    for i in range(3, argv.argc, 2):
        if not parse_int64(argv.args[i].data, argv.args[i].length, &amount):
            return fail(out, b"CMS: Cannot parse number")
        if amount < 0:
            return fail(out, b"CMS: Number cannot be negative")
    reply_header(out, c"*", argv.argc // 2 - 1)
    for i in range(3, argv.argc, 2):
        parse_int64(argv.args[i].data, argv.args[i].length, &amount)
        estimate = increase(pool_of(shard, argv), sketch, &argv.args[i - 1], amount)
        if estimate == UINT32_MAX:
            fail(out, b"CMS: INCRBY overflow")
        else:
            reply_integer(out, estimate)
    mark_changed(shard, argv)
    return NATIVE_DONE


cdef int query(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Sketch *sketch = sketch_in(store_read(shard.store, &argv.key, True), out)
    cdef uint32_t i, row, least
    if sketch == NULL:
        return NATIVE_DONE
    reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        least = UINT32_MAX
        for row in range(header_of(sketch).depth):
            least = min(least, counter_of(sketch, row, &argv.args[i])[0])
        reply_integer(out, least)
    return NATIVE_DONE


cdef int merge_sources(Shard *shard, const Argv *argv, Buffer *out, uint32_t count,
                       Buffer *sources) noexcept:
    cdef Sketch *target = sketch_in(store_write(shard.store, &argv.key), out)
    cdef const Arg *weights = &argv.args[4 + count] if argv.argc > 3 + count else NULL
    cdef const Sketch *sketch
    cdef Source source
    cdef uint32_t i
    cdef Key key
    if target == NULL:
        return NATIVE_DONE
    for i in range(count):
        source.weight = 1
        if weights != NULL and not parse_int64(weights[i].data, weights[i].length, &source.weight):
            return fail(out, b"CMS: invalid weight value")
        key_at(shard, &argv.args[3 + i], &key)
        sketch = sketch_in(store_read(shard.store, &key, True), out)
        if sketch == NULL:
            return NATIVE_DONE
        if (header_of(sketch).width != header_of(target).width
                or header_of(sketch).depth != header_of(target).depth):
            return fail(out, b"CMS: width/depth is not equal")
        source.counters = <const uint32_t *>sketch.tables.data
        source.total = header_of(sketch).total
        buffer_append(sources, &source, sizeof(source))
    if not merge_into(pool_of(shard, argv), target, <const Source *>sources.data, count):
        return fail(out, b"CMS: MERGE overflow")
    mark_changed(shard, argv)
    return reply_status(out, b"OK")


cdef int merge(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer sources = Buffer(NULL, 0, 0)
    cdef int64_t count, named = 0, rest = argv.argc - 3
    if not parse_int64(argv.args[2].data, argv.args[2].length, &count):
        return fail(out, b"CMS: invalid numkeys")
    if count <= 0:
        return fail(out, b"CMS: Number of keys must be positive")
    while named < rest and not is_word(&argv.args[3 + named], "weights", 7):
        named += 1
    if named < rest and (named != count or rest != 2 * named + 1):
        return fail(out, b"CMS: wrong number of keys/weights")
    if named != count:
        return fail(out, b"CMS: wrong number of keys")
    merge_sources(shard, argv, out, count, &sources)
    buffer_free(&sources)
    return NATIVE_DONE


cdef int info(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Sketch *sketch = sketch_in(store_read(shard.store, &argv.key, True), out)
    if sketch != NULL:
        reply_map(shard.resp, out, 3)
        reply_field(out, b"width", header_of(sketch).width)
        reply_field(out, b"depth", header_of(sketch).depth)
        reply_field(out, b"count", header_of(sketch).total)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "CMS.INITBYDIM", initbydim)
    add_with_context(lane, "CMS.INITBYPROB", initbyprob)
    lane.add("CMS.INCRBY", incrby)
    lane.add("CMS.QUERY", query)
    lane.add("CMS.MERGE", merge)
    lane.add("CMS.INFO", info)
