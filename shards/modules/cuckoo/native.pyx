"""The cuckoo filter type: RedisBloom's RDB layout, and the CF.* handlers."""

from libc.stdint cimport int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy

from persistence.migration.streaming cimport register_table_streaming
from persistence.rdb.module_io cimport load_unsigned, save_string, save_unsigned
from protocol.buffer cimport Buffer
from protocol.numbers cimport parse_int64
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport fail, fail_arity, integer_from, read_at_least
from shards.commands.common_native cimport reply_wrong_type
from shards.keyspace.entry cimport Entry, EntryType, entry_type
from shards.keyspace.store cimport store_read, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard
from shards.modules.cuckoo.filter cimport (
    CANNOT_GROW, FULL, INSERTED, OVER_MAXMEMORY, PRESENT, Cuckoo, Outcome, Probe, bucket_count,
    cuckoo_compact, cuckoo_count, cuckoo_delete, cuckoo_insert, header_is_valid, header_of,
    probe_for, table_size,
)
from shards.modules.sketch.admission cimport NO_ROOM, has_room
from shards.modules.sketch.handlers cimport (
    create_key, mark_changed, pool_of, reply_boolean, reply_field, reply_map, reply_status,
    value_if, value_or_error,
)
from shards.modules.sketch.tables cimport (
    SKETCH_BYTES_MAX, TABLES_MAX, Sketch, Table, append_table, load_table, save_table_part,
    set_sketch_hooks, sketch_free, sketch_grow, sketch_is_valid, sketch_new, sketch_write,
    table_of_part,
)
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.kinds cimport EntryEncoding
from shards.types.registry cimport register_type

from protocol.errors import CommandError
from shards.modules.cuckoo.options import CAPACITY_MAX, defaults, parse_reserve

cdef enum:
    CHUNK_BYTES_MAX = 16 << 20
    # What RedisBloom adds to the tables in the size that CF.INFO reports.
    FILTER_OVERHEAD = 40
    TABLE_OVERHEAD = 16

cdef packed struct FirstChunk:  # of CF.SCANDUMP
    uint64_t items
    uint64_t buckets
    uint64_t deletions
    uint64_t tables
    uint16_t bucket_size
    uint16_t kicks_max
    uint16_t expansion

cdef struct Insertion:
    uint32_t first              # the index of the first item
    bint is_unique
    bint is_list
    bint creates
    int64_t capacity            # 0: the default

cdef const char *NOT_FOUND = b"ERR not found"


cdef uint64_t length(EntryEncoding encoding, const void *value) noexcept nogil:
    return header_of(<const Sketch *>value).items


cdef void encode_part(Encoder *encoder, const void *value, uint32_t part) noexcept nogil:
    cdef const Sketch *sketch = <const Sketch *>value
    cdef const Cuckoo *header = header_of(sketch)
    if part == 0:
        save_unsigned(encoder, sketch.count)
        save_unsigned(encoder, header.buckets)
        save_unsigned(encoder, header.items)
        save_unsigned(encoder, header.deletions)
        save_unsigned(encoder, header.bucket_size)
        save_unsigned(encoder, header.kicks_max)
        save_unsigned(encoder, header.expansion)
        return
    cdef const Table *table = table_of_part(sketch, part)
    if part == table.first_part:
        save_unsigned(encoder, table.size // header.bucket_size)
    save_table_part(encoder, table, part)


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef const Sketch *sketch = <const Sketch *>value
    cdef uint32_t i
    encode_part(encoder, value, 0)
    for i in range(sketch.count):
        save_unsigned(encoder, bucket_count(header_of(sketch), i))
        save_string(encoder, sketch.tables[i].data, sketch.tables[i].size)


cdef uint64_t planned_bytes(const Cuckoo *header, uint64_t tables) noexcept:
    """The size of all tables; 0 if no valid filter has this shape."""
    cdef uint64_t total = 0
    cdef uint32_t i
    if not header_is_valid(header) or tables > (<uint64_t>TABLES_MAX if header.expansion else 1):
        return 0
    for i in range(tables):
        total += table_size(header, i)
        if total > SKETCH_BYTES_MAX:
            return 0
    return total


cdef void *decode(Decoder *decoder) except? NULL:
    cdef uint64_t tables = load_unsigned(decoder)
    cdef Cuckoo header
    cdef uint32_t i
    header.buckets = load_unsigned(decoder)
    header.items = load_unsigned(decoder)
    header.deletions = load_unsigned(decoder)
    header.bucket_size = load_unsigned(decoder)
    header.kicks_max = load_unsigned(decoder)
    header.expansion = load_unsigned(decoder)
    if not planned_bytes(&header, tables):
        return NULL
    cdef Sketch *sketch = sketch_new(decoder.pool, &header, sizeof(header))
    for i in range(tables):
        if (load_unsigned(decoder) != bucket_count(&header, i)
                or not load_table(decoder, sketch, table_size(&header, i))):
            sketch_free(decoder.pool, sketch)
            return NULL
    return sketch


cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef const Sketch *sketch = <const Sketch *>value
    if (not sketch_is_valid(sketch)
            or sketch.table_bytes != planned_bytes(header_of(sketch), sketch.count)):
        raise AssertionError("the tables of a cuckoo filter do not match its header")
    return 0


cdef DataType hooks
set_sketch_hooks(&hooks)
hooks.memory.length = length
hooks.encode = encode
hooks.encode_part = encode_part
hooks.decode = decode
hooks.check = check
cdef EntryType TYPE = register_type("MBbloomCF", &hooks)
register_table_streaming(TYPE)


# Handlers

cdef Sketch *store_empty(Context ctx, Shard *shard, const Argv *argv, const Cuckoo *header,
                         uint32_t tables) except NULL:
    if not has_room(ctx, planned_bytes(header, tables)):
        raise CommandError(NO_ROOM)
    cdef Sketch *sketch = sketch_new(pool_of(shard, argv), header, sizeof(Cuckoo))
    while sketch.count < tables:
        if not append_table(pool_of(shard, argv), sketch, table_size(header, sketch.count)):
            sketch_free(pool_of(shard, argv), sketch)
            raise CommandError(b"ERR Insufficient memory to create filter")
    create_key(shard, argv, TYPE, sketch)
    return sketch


cdef Sketch *create(Context ctx, Shard *shard, const Argv *argv, options) except NULL:
    """A new filter is logged with all its options, since a replica may have other defaults."""
    cdef Cuckoo header = Cuckoo(
        options.buckets, 0, 0, options.bucket_size, options.kicks_max, options.growth)
    cdef Sketch *sketch = store_empty(ctx, shard, argv, &header, 1)
    ctx.propagate(options.as_command(arg_bytes(&argv.args[1])))
    return sketch


cdef int fail_exists(const Entry *entry, Buffer *out) noexcept:
    return fail(out, b"ERR item exists") if entry_type(entry) == TYPE else reply_wrong_type(out)


cdef int reserve(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    options = parse_reserve(ctx.settings, arg_list(argv, 0))
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL:
        return fail_exists(entry, out)
    create(ctx, shard, argv, options)
    return reply_status(out, b"OK")


cdef void reply_outcome(int resp, Buffer *out, Outcome outcome, const Insertion *how) noexcept:
    if outcome == OVER_MAXMEMORY:
        fail(out, NO_ROOM)
    elif how.is_list and (resp == 2 or how.is_unique):
        reply_integer(out, 1 if outcome == INSERTED else 0 if outcome == PRESENT else -1)
    elif outcome == FULL and not how.is_list:
        fail(out, b"Filter is full")
    elif outcome == CANNOT_GROW and not how.is_list:
        fail(out, b"ERR Insufficient memory")
    else:
        reply_boolean(resp, out, outcome == INSERTED)


cdef Outcome grow_and_insert(Context ctx, Shard *shard, const Argv *argv, Sketch *sketch,
                             Probe probe) except *:
    cdef uint64_t size = table_size(header_of(sketch), sketch.count)
    if not has_room(ctx, size):
        return OVER_MAXMEMORY
    if not sketch_grow(pool_of(shard, argv), sketch, size):
        return CANNOT_GROW
    return cuckoo_insert(pool_of(shard, argv), sketch, probe)


cdef int insert_items(Context ctx, Shard *shard, const Argv *argv, Buffer *out,
                      Insertion how) except -1:
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    cdef Sketch *sketch
    cdef Outcome outcome
    cdef Probe probe
    cdef uint32_t i
    cdef list logged = None     # the arguments, unless the command is logged verbatim
    if entry == NULL and how.creates:
        sketch = create(ctx, shard, argv, defaults(ctx.settings, how.capacity))
        logged = arg_list(argv, 0)
    else:
        sketch = <Sketch *>value_or_error(entry, TYPE, out, NOT_FOUND)
        if sketch == NULL:
            return NATIVE_DONE
        if not shard.store.replaying and sketch.count >= <uint32_t>ctx.settings.cf_max_expansions:
            return fail(out, b"Maximum expansions reached")
    cdef uint64_t before = header_of(sketch).items
    if how.is_list:
        reply_header(out, c"*", argv.argc - how.first)
    for i in range(how.first, argv.argc):
        probe = probe_for(argv.args[i].data, argv.args[i].length)
        if how.is_unique and cuckoo_count(sketch, probe, True):
            outcome = PRESENT
        else:
            outcome = cuckoo_insert(pool_of(shard, argv), sketch, probe)
        if outcome == FULL and header_of(sketch).expansion:
            outcome = grow_and_insert(ctx, shard, argv, sketch, probe)
            if outcome != INSERTED:     # a replica would find the memory, so omit the item
                logged = logged or arg_list(argv, 0)
                logged[i] = None
        reply_outcome(shard.resp, out, outcome, &how)
    if header_of(sketch).items != before:
        mark_changed(shard, argv)
        if logged is not None:
            ctx.propagate([word for word in logged if word is not None])
    return NATIVE_DONE


cdef int add(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return insert_items(ctx, shard, argv, out, Insertion(2, False, False, True, 0))


cdef int addnx(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return insert_items(ctx, shard, argv, out, Insertion(2, True, False, True, 0))


cdef int insert_with_options(Context ctx, Shard *shard, const Argv *argv, Buffer *out,
                             bint is_unique) except -1:
    """As in RedisBloom, an option's first letter identifies it."""
    cdef Insertion how = Insertion(2, is_unique, True, True, 0)
    cdef char letter = 0
    while letter != c"i" and how.first < argv.argc:
        letter = argv.args[how.first].data[0] | 0x20 if argv.args[how.first].length else 0
        how.first += 1
        if letter not in b"cin":
            return fail(out, b"Unknown argument received")
        if letter == c"n":
            how.creates = False
        elif letter == c"c" and how.first < argv.argc:
            how.capacity = integer_from(&argv.args[how.first], b"Bad capacity")
            how.first += 1
            if not (shard.store.replaying
                    or 2 * ctx.settings.cf_bucket_size <= how.capacity <= CAPACITY_MAX):
                raise CommandError(
                    b"Capacity must be in the range [cf-bucket-size * 2, %d]" % CAPACITY_MAX)
    if how.first == argv.argc:
        return fail_arity(out, argv)
    return insert_items(ctx, shard, argv, out, how)


cdef int insert(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return insert_with_options(ctx, shard, argv, out, False)


cdef int insertnx(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return insert_with_options(ctx, shard, argv, out, True)


cdef inline uint64_t matches(const void *value, const Arg *item, bint stops) noexcept:
    if value == NULL:
        return 0
    return cuckoo_count(<const Sketch *>value, probe_for(item.data, item.length), stops)


cdef int exists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """As in RedisBloom, a key of another type holds no items."""
    cdef const void *value = value_if(store_read(shard.store, &argv.key, True), TYPE)
    cdef uint32_t i
    for i in range(2, argv.argc):
        reply_boolean(shard.resp, out, matches(value, &argv.args[i], True) > 0)
    return NATIVE_DONE


cdef int mexists(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    reply_header(out, c"*", argv.argc - 2)
    return exists(shard, argv, out)


cdef int count(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const void *value = value_if(store_read(shard.store, &argv.key, True), TYPE)
    reply_integer(out, matches(value, &argv.args[2], False))
    return NATIVE_DONE


cdef int delete(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Sketch *sketch = <Sketch *>value_if(store_write(shard.store, &argv.key), TYPE)
    if sketch == NULL:
        return fail(out, b"Not found")
    cdef bint is_deleted = cuckoo_delete(
        pool_of(shard, argv), sketch, probe_for(argv.args[2].data, argv.args[2].length))
    if is_deleted:
        mark_changed(shard, argv)
    reply_boolean(shard.resp, out, is_deleted)
    return NATIVE_DONE


cdef int compact(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Sketch *sketch = <Sketch *>value_if(store_write(shard.store, &argv.key), TYPE)
    if sketch == NULL:
        return fail(out, b"Cuckoo filter was not found")
    cuckoo_compact(pool_of(shard, argv), sketch, True)
    mark_changed(shard, argv)
    return reply_status(out, b"OK")


cdef const Sketch *read_filter(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return <Sketch *>value_or_error(store_read(shard.store, &argv.key, True), TYPE, out, NOT_FOUND)


cdef int info(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Sketch *sketch = read_filter(shard, argv, out)
    if sketch == NULL:
        return NATIVE_DONE
    cdef const Cuckoo *header = header_of(sketch)
    reply_map(shard.resp, out, 8)
    reply_field(out, b"Size", sketch.table_bytes + sketch.count * TABLE_OVERHEAD + FILTER_OVERHEAD)
    reply_field(out, b"Number of buckets", header.buckets)
    reply_field(out, b"Number of filters", sketch.count)
    reply_field(out, b"Number of items inserted", header.items)
    reply_field(out, b"Number of items deleted", header.deletions)
    reply_field(out, b"Bucket size", header.bucket_size)
    reply_field(out, b"Expansion rate", header.expansion)
    reply_field(out, b"Max iterations", header.kicks_max)
    return NATIVE_DONE


cdef int debug(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Sketch *sketch = read_filter(shard, argv, out)
    if sketch == NULL:
        return NATIVE_DONE
    cdef const Cuckoo *header = header_of(sketch)
    cdef bytes text = (
        b"bktsize:%d buckets:%d items:%d deletes:%d filters:%d max_iterations:%d expansion:%d"
        % (header.bucket_size, header.buckets, header.items, header.deletions, sketch.count,
           header.kicks_max, header.expansion))
    reply_bulk(out, text, len(text))
    return NATIVE_DONE


cdef const Table *locate(const Sketch *sketch, uint64_t *offset) noexcept:
    """Turn an offset in all tables into one in the returned table. NULL: it is beyond them."""
    cdef uint32_t i
    for i in range(sketch.count):
        if offset[0] < sketch.tables[i].size:
            return &sketch.tables[i]
        offset[0] -= sketch.tables[i].size
    return NULL


cdef int scandump(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """A cursor is one more than the number of table bytes returned so far."""
    cdef int64_t cursor
    cdef FirstChunk first
    if not read_at_least(&argv.args[2], 0, &cursor, out, b"Invalid position"):
        return NATIVE_DONE
    cdef const Sketch *sketch = read_filter(shard, argv, out)
    if sketch == NULL:
        return NATIVE_DONE
    cdef const Cuckoo *header = header_of(sketch)
    cdef uint64_t offset = max(cursor - 1, 0), n
    cdef const Table *table = locate(sketch, &offset)
    reply_header(out, c"*", 2)
    if header.items == 0 or table == NULL:
        reply_integer(out, 0)
        reply_null(out, shard.resp)
    elif cursor == 0:
        first = FirstChunk(header.items, header.buckets, header.deletions, sketch.count,
                           header.bucket_size, header.kicks_max, header.expansion)
        reply_integer(out, 1)
        reply_bulk(out, <const char *>&first, sizeof(first))
    else:
        n = min(table.size - offset, <uint64_t>CHUNK_BYTES_MAX)
        reply_integer(out, cursor + n)
        reply_bulk(out, <const char *>table.data + offset, n)
    return NATIVE_DONE


cdef int load_first_chunk(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef FirstChunk first
    if argv.args[3].length != sizeof(first):
        return fail(out, b"Invalid header")
    memcpy(&first, argv.args[3].data, sizeof(first))
    cdef Cuckoo header = Cuckoo(first.buckets, first.items, first.deletions, first.bucket_size,
                                first.kicks_max, first.expansion)
    if not planned_bytes(&header, first.tables):
        return fail(out, b"Couldn't create filter!")
    store_empty(ctx, shard, argv, &header, first.tables)
    return reply_status(out, b"OK")


cdef int loadchunk(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *chunk = &argv.args[3]
    cdef int64_t cursor
    if not parse_int64(argv.args[2].data, argv.args[2].length, &cursor) or cursor == 0:
        return fail(out, b"Invalid position")
    cdef const Entry *entry = store_write(shard.store, &argv.key)
    if cursor == 1:
        return load_first_chunk(ctx, shard, argv, out) if entry == NULL else fail_exists(entry, out)
    cdef Sketch *sketch = <Sketch *>value_or_error(entry, TYPE, out, NOT_FOUND)
    if sketch == NULL:
        return NATIVE_DONE
    cdef uint64_t offset = <uint64_t>cursor - chunk.length - 1     # huge if it would be negative
    cdef const Table *table = locate(sketch, &offset)
    if table == NULL or not 0 < chunk.length <= table.size - offset:
        return fail(out, b"Couldn't load chunk!")
    sketch_write(
        pool_of(shard, argv), sketch, table - sketch.tables, offset, chunk.data, chunk.length)
    mark_changed(shard, argv)
    return reply_status(out, b"OK")


def register(NativeLane lane):
    add_with_context(lane, "CF.RESERVE", reserve)
    add_with_context(lane, "CF.ADD", add)
    add_with_context(lane, "CF.ADDNX", addnx)
    add_with_context(lane, "CF.INSERT", insert)
    add_with_context(lane, "CF.INSERTNX", insertnx)
    add_with_context(lane, "CF.DEBUG", debug)
    add_with_context(lane, "CF.LOADCHUNK", loadchunk)
    lane.add("CF.EXISTS", exists)
    lane.add("CF.MEXISTS", mexists)
    lane.add("CF.COUNT", count)
    lane.add("CF.DEL", delete)
    lane.add("CF.COMPACT", compact)
    lane.add("CF.INFO", info)
    lane.add("CF.SCANDUMP", scandump)
