"""The Top-K type: its hooks, RedisBloom's RDB layout, and the TOPK.* handlers."""

from libc.stdint cimport UINT32_MAX, int64_t, uint32_t, uint64_t
from libc.stdlib cimport qsort
from libc.string cimport memcpy, strncasecmp

from persistence.migration.streaming cimport register_table_streaming
from persistence.rdb.module_io cimport (
    load_double, load_string, load_unsigned, save_bytes, save_double, save_string,
    save_string_header, save_unsigned,
)
from persistence.rdb.reader cimport Text, text_free
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport out_of_memory
from protocol.numbers cimport parse_double, parse_int64
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport fail, fail_arity
from shards.keyspace.entry cimport Entry, EntryType
from shards.keyspace.store cimport store_read, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard
from shards.memory.allocation cimport Pool, malloc_usable_size
from shards.modules.sketch.admission cimport NO_ROOM, has_room
from shards.modules.sketch.handlers cimport (
    create_key, mark_changed, pool_of, reply_boolean, reply_double, reply_field, reply_map,
    reply_status, value_or_error,
)
from shards.modules.sketch.tables cimport (
    Sketch, append_table, grid_fits, load_table, save_table_part, sketch_contents, sketch_copy,
    sketch_footprint, sketch_free, sketch_is_valid, sketch_new, sketch_parts,
)
from shards.modules.topk.keeper cimport (
    LEADERS_PER_PART, Bucket, Leader, Shape, TopK, count_item, estimate_of, find_leader,
    fingerprint_of, heap_parts, recount_leader, replace_least, set_leader, shape_of, topk_free,
    topk_revert, with_heap,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport register_type

cdef enum:
    INCREMENT_MAX = 100_000

cdef struct SavedLeader:        # RedisBloom saves its heap as it is in memory
    uint32_t fingerprint
    uint32_t length
    uint64_t address            # meaningless
    uint32_t count
    uint32_t padding            # in the first entry, we keep Shape.additions here

cdef Shape DEFAULT_SHAPE = Shape(k=0, width=8, depth=7, decay=0.9, additions=0)


cdef uint64_t planned_bytes(const Shape *shape) noexcept:
    """The size of the buckets; 0 if the shape is invalid."""
    if (grid_fits(shape.width, shape.depth, sizeof(Bucket)) and 0 < shape.decay <= 1
            and grid_fits(shape.k, 1, sizeof(Leader))):
        return shape.width * shape.depth * sizeof(Bucket)
    return 0


cdef void release(Pool *pool, EntryEncoding encoding, void *value) noexcept nogil:
    topk_free(pool, <TopK *>value)


cdef void *copy(Pool *pool, EntryEncoding encoding, const void *value) noexcept nogil:
    cdef TopK *copied = with_heap(pool, <Sketch *>sketch_copy(pool, encoding, value))
    cdef const Leader *old
    cdef uint32_t i
    if copied == NULL:
        out_of_memory(shape_of(value).k * sizeof(Leader))
    for i in range(shape_of(value).k):
        old = &(<const TopK *>value).heap[i]
        set_leader(pool, copied, i, Bucket(old.fingerprint, old.count), old.item, old.length)
    return copied


cdef uint64_t footprint(EntryEncoding encoding, const void *value) noexcept nogil:
    cdef const TopK *topk = <const TopK *>value
    return sketch_footprint(encoding, value) + malloc_usable_size(topk.heap) + topk.item_bytes


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return shape_of(value).k


cdef uint64_t effort(EntryEncoding encoding, const void *value) noexcept nogil:
    return shape_of(value).k + sketch_parts(value)


cdef uint32_t part_count(const void *value) noexcept nogil:
    return sketch_parts(value) + 2 * heap_parts(<const TopK *>value)


cdef void save_heap_part(Encoder *encoder, const TopK *topk, uint32_t part) noexcept nogil:
    cdef uint32_t k = shape_of(topk).k, first = part % heap_parts(topk) * LEADERS_PER_PART, i
    cdef const Leader *leader
    cdef SavedLeader saved
    if part == 0:
        save_string_header(encoder, k * sizeof(SavedLeader))
    for i in range(first, min(k, first + LEADERS_PER_PART)):
        leader = &topk.heap[i]
        if part < heap_parts(topk):
            saved = SavedLeader(leader.fingerprint, leader.length, 0, leader.count,
                                0 if i else shape_of(topk).additions)
            save_bytes(encoder, &saved, sizeof(saved))
        else:
            save_string_header(encoder, leader.length + 1)
            save_bytes(encoder, leader.item, leader.length)
            save_bytes(encoder, b"\0", 1)


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    if part == 0:
        save_unsigned(encoder, shape_of(value).k)
        save_unsigned(encoder, shape_of(value).width)
        save_unsigned(encoder, shape_of(value).depth)
        save_double(encoder, shape_of(value).decay)
    elif part < sketch_parts(value):
        save_table_part(encoder, (<const Sketch *>value).tables, part)
    else:
        save_heap_part(encoder, <const TopK *>value, part - sketch_parts(value))


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef const TopK *topk = <const TopK *>value
    cdef uint32_t part
    encode_part(encoder, value, 0)
    save_string(encoder, topk.sketch.tables.data, topk.sketch.tables.size)
    for part in range(2 * heap_parts(topk)):
        save_heap_part(encoder, topk, part)


cdef bint load_items(Decoder *decoder, TopK *topk, const Text *entries) noexcept:
    """An entry's own length is ignored, because RedisBloom cuts saved items at a NUL."""
    cdef SavedLeader saved
    cdef Text item
    cdef uint32_t i
    for i in range(shape_of(topk).k):
        if not load_string(decoder, &item):
            return False
        memcpy(&saved, entries.data + i * sizeof(saved), sizeof(saved))
        set_leader(decoder.pool, topk, i, Bucket(saved.fingerprint, saved.count), item.data,
                   item.n - 1 if item.n else 0)
        text_free(&item)
        if i == 0:
            shape_of(topk).additions = saved.padding
    return True


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Shape shape = DEFAULT_SHAPE
    cdef TopK *topk = NULL
    cdef Text entries
    shape.k = load_unsigned(decoder)
    shape.width = load_unsigned(decoder)
    shape.depth = load_unsigned(decoder)
    shape.decay = load_double(decoder)
    cdef Sketch *sketch = sketch_new(decoder.pool, &shape, sizeof(shape))
    if not (load_table(decoder, sketch, planned_bytes(&shape)) and load_string(decoder, &entries)):
        sketch_free(decoder.pool, sketch)
        return NULL
    if entries.n == shape.k * sizeof(SavedLeader):
        topk = with_heap(decoder.pool, sketch)
    else:
        sketch_free(decoder.pool, sketch)
    if topk != NULL and not load_items(decoder, topk, &entries):
        topk_free(decoder.pool, topk)
        topk = NULL
    text_free(&entries)
    return topk


cdef bytes contents(const void *value):
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef Encoder encoder
    cdef uint32_t part
    encoder.out = &out
    for part in range(2 * heap_parts(<const TopK *>value)):
        save_heap_part(&encoder, <const TopK *>value, part)
    try:
        return sketch_contents(value) + out.data[:out.used]
    finally:
        buffer_free(&out)


cdef int check(EntryEncoding encoding, const void *value) except -1:
    """The heap's order is no invariant: an estimate that has decayed keeps its place."""
    cdef const TopK *topk = <const TopK *>value
    cdef uint64_t item_bytes = 0
    cdef uint32_t i
    if (not sketch_is_valid(&topk.sketch)
            or topk.sketch.table_bytes != planned_bytes(shape_of(topk))):
        raise AssertionError("the buckets of a Top-K sketch do not match its header")
    for i in range(shape_of(topk).k):
        if topk.heap[i].length:
            item_bytes += malloc_usable_size(topk.heap[i].item)
    if item_bytes != topk.item_bytes:
        raise AssertionError("the items of a Top-K sketch are miscounted")
    return 0


cdef DataType hooks
hooks.memory.free = release
hooks.memory.copy = copy
hooks.memory.footprint = footprint
hooks.memory.length = length
hooks.memory.effort = effort
hooks.encode = encode
hooks.decode = decode
hooks.contents = contents
hooks.check = check
hooks.revert = topk_revert
hooks.part_count = part_count
hooks.encode_part = encode_part
cdef EntryType TYPE = register_type("TopK-TYPE", &hooks)
register_table_streaming(TYPE)


# Handlers

cdef inline TopK *topk_in(const Entry *entry, Buffer *out) noexcept:
    return <TopK *>value_or_error(entry, TYPE, out, b"TopK: key does not exist")


cdef inline bint parse_within(const Arg *arg, uint64_t low, uint64_t high,
                              uint64_t *value) noexcept:
    return parse_int64(arg.data, arg.length, <int64_t *>value) and low <= value[0] <= high


cdef int reserve(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Pool *pool = pool_of(shard, argv)
    cdef Shape shape = DEFAULT_SHAPE
    cdef TopK *topk = NULL
    if argv.argc != 3 and argv.argc != 6:
        return fail_arity(out, argv)
    if store_write(shard.store, &argv.key) != NULL:
        return fail(out, b"TopK: key already exists")
    if not parse_within(&argv.args[2], 1, UINT32_MAX, &shape.k):
        return fail(out, b"TopK: invalid k")
    if argv.argc == 6:
        if not parse_within(&argv.args[3], 1, UINT32_MAX, &shape.width):
            return fail(out, b"TopK: invalid width")
        if not parse_within(&argv.args[4], 1, UINT32_MAX, &shape.depth):
            return fail(out, b"TopK: invalid depth")
        if not (parse_double(argv.args[5].data, argv.args[5].length, &shape.decay)
                and 0 < shape.decay <= 1):
            return fail(out, b"TopK: invalid decay value. must be '<= 1' & '> 0'")
    if not has_room(ctx, planned_bytes(&shape) + shape.k * sizeof(Leader)):
        return fail(out, NO_ROOM)
    cdef Sketch *sketch = sketch_new(pool, &shape, sizeof(shape))
    if append_table(pool, sketch, planned_bytes(&shape)):
        topk = with_heap(pool, sketch)
    else:
        sketch_free(pool, sketch)
    if topk == NULL:
        return fail(out, b"ERR Insufficient memory to create topk data structure")
    create_key(shard, argv, TYPE, topk)
    return reply_status(out, b"OK")


cdef inline void reply_item(Buffer *out, const Leader *leader) noexcept:
    reply_bulk(out, leader.item if leader.length else <char *>b"", leader.length)


cdef void add_item(Pool *pool, TopK *topk, const Arg *item, uint32_t increment, int resp,
                   Buffer *out) noexcept:
    """Replies with the item that leaves the list, if any."""
    cdef Bucket counted = Bucket(fingerprint_of(item.data, item.length), increment)
    counted.count = count_item(pool, topk, counted, item.data, item.length)
    if counted.count < topk.heap.count:
        reply_null(out, resp)
        return
    cdef Leader *listed = find_leader(topk, counted.fingerprint, item.data, item.length)
    if listed == NULL and (topk.heap.length or topk.heap.fingerprint):
        reply_item(out, topk.heap)
    else:
        reply_null(out, resp)
    if listed == NULL:
        replace_least(pool, topk, counted, item.data, item.length)
    else:
        recount_leader(pool, topk, listed - topk.heap, counted.count)


cdef int add(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef TopK *topk = topk_in(store_write(shard.store, &argv.key), out)
    cdef uint32_t i
    if topk != NULL:
        reply_header(out, c"*", argv.argc - 2)
        for i in range(2, argv.argc):
            add_item(pool_of(shard, argv), topk, &argv.args[i], 1, shard.resp, out)
        mark_changed(shard, argv)
    return NATIVE_DONE


cdef int incrby(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint32_t i, end = 2
    cdef uint64_t increment
    if argv.argc % 2:
        return fail_arity(out, argv)
    cdef TopK *topk = topk_in(store_write(shard.store, &argv.key), out)
    if topk == NULL:
        return NATIVE_DONE
    while end < argv.argc and parse_within(&argv.args[end + 1], 0, INCREMENT_MAX, &increment):
        end += 2
    # RedisBloom applies the pairs before an invalid one, and propagates the whole command.
    if end < argv.argc and not shard.store.replaying:
        return fail(out, b"TopK: increment must be an integer greater or equal to 0 "
                         b"and smaller or equal to 100,000")
    reply_header(out, c"*", end // 2 - 1)
    for i in range(2, end, 2):
        parse_within(&argv.args[i + 1], 0, INCREMENT_MAX, &increment)
        add_item(pool_of(shard, argv), topk, &argv.args[i], increment, shard.resp, out)
    mark_changed(shard, argv)
    return NATIVE_DONE


cdef int query(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const TopK *topk = topk_in(store_read(shard.store, &argv.key, True), out)
    cdef Arg item
    if topk != NULL:
        reply_header(out, c"*", argv.argc - 2)
        for item in argv.args[2:argv.argc]:
            reply_boolean(shard.resp, out, NULL != find_leader(
                topk, fingerprint_of(item.data, item.length), item.data, item.length))
    return NATIVE_DONE


cdef int count(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const TopK *topk = topk_in(store_read(shard.store, &argv.key, True), out)
    cdef Arg item
    if topk != NULL:
        reply_header(out, c"*", argv.argc - 2)
        for item in argv.args[2:argv.argc]:
            reply_integer(out, estimate_of(topk, item.data, item.length))
    return NATIVE_DONE


cdef int by_count(const void *first, const void *second) noexcept nogil:
    """Highest first, and ties in heap order."""
    cdef const Leader *one = (<const Leader **>first)[0]
    cdef const Leader *other = (<const Leader **>second)[0]
    if one.count == other.count:
        return one - other
    return -1 if one.count > other.count else 1


cdef int list_items(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Buffer listed = Buffer(NULL, 0, 0)
    cdef bint has_counts = argv.argc == 3
    cdef const Leader *leader
    cdef size_t i, n
    if argv.argc > 3:
        return fail_arity(out, argv)
    if has_counts and strncasecmp(argv.args[2].data, b"WITHCOUNT", argv.args[2].length):
        return fail(out, b"WITHCOUNT keyword expected")
    cdef const TopK *topk = topk_in(store_read(shard.store, &argv.key, True), out)
    if topk == NULL:
        return NATIVE_DONE
    for i in range(shape_of(topk).k):
        leader = &topk.heap[i]
        if leader.count:
            buffer_append(&listed, &leader, sizeof(leader))
    n = listed.used // sizeof(leader)
    if n:
        qsort(listed.data, n, sizeof(leader), by_count)
    reply_header(out, c"*", n * (1 + has_counts))
    for i in range(n):
        leader = (<const Leader **>listed.data)[i]
        reply_item(out, leader)
        if has_counts:
            reply_integer(out, leader.count)
    buffer_free(&listed)
    return NATIVE_DONE


cdef int info(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const TopK *topk = topk_in(store_read(shard.store, &argv.key, True), out)
    if topk != NULL:
        reply_map(shard.resp, out, 4)
        reply_field(out, b"k", shape_of(topk).k)
        reply_field(out, b"width", shape_of(topk).width)
        reply_field(out, b"depth", shape_of(topk).depth)
        reply_status(out, b"decay")
        reply_double(shard.resp, out, shape_of(topk).decay)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "TOPK.RESERVE", reserve)
    lane.add("TOPK.ADD", add)
    lane.add("TOPK.INCRBY", incrby)
    lane.add("TOPK.QUERY", query)
    lane.add("TOPK.COUNT", count)
    lane.add("TOPK.LIST", list_items)
    lane.add("TOPK.INFO", info)
