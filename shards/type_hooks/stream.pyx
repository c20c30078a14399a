"""The stream type: RDB formats, parts, undo records and checks."""

from libc.stdint cimport UINT64_MAX, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.files.crc64 cimport crc64
from persistence.migration.piece_log cimport NUMBER_BYTES_MAX, PieceLog
from persistence.rdb.core_types cimport CoreType, decode_result, register_core_type
from persistence.rdb.decode_stream cimport decode_stream, decode_stream_piece
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.dialect cimport RDB_STREAM_LISTPACKS_4, RDB_STREAM_LISTPACKS_5
from persistence.rdb.encode cimport (
    COMPRESS_NOT, RDB_STREAM_LISTPACKS, RDB_STREAM_LISTPACKS_2, RDB_STREAM_LISTPACKS_3, RDB_VERSION,
    Compression, encode_length, encode_pack, encode_string,
)
from persistence.rdb.reader cimport Reader, read_claim, read_length, take
from persistence.rdb.skip cimport skip_bytes, skip_string, skip_strings
from persistence.rdb.stream_trailer cimport encode_stream_trailer, raw_id
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.execution.undo.elements cimport UndoHooks
from shards.execution.undo.records cimport Records, UndoRecord, add_record, record_data, record_name
from shards.keyspace.entry cimport Entry, entry_pointer
from shards.keyspace.store cimport Key, Store, store_pool
from shards.lane.effects cimport log_argument, log_done, log_number
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.edits cimport EDIT_CONSUMER, EDIT_GROUP, EDIT_NODE, EDIT_PENDING, Edit
from shards.types.idtree cimport (
    Id, IdCursor, IdEntry, id_compare, idcursor_entry, idcursor_next, idtree_count, idtree_find,
    idtree_seek_first,
)
from shards.types.kinds cimport ENCODING_STREAM, TYPE_STREAM, EntryEncoding
from shards.types.listpack cimport Listpack, listpack_skip, listpack_text
from shards.types.stream cimport (
    ENTRY_SAME_FIELDS, Consumer, Group, NamePlace, Pending, Stream, StreamCursor, group_consumer,
    id_increment, names_next, pending_find, stream_acknowledge, stream_add_consumer,
    stream_add_group, stream_assign, stream_check, stream_group, stream_hooks, stream_next,
    stream_remove_consumer, stream_remove_group, stream_replace_node, stream_seek,
)
from shards.views.stream cimport format_id

from shards.type_hooks.stream_digest import stream_parts
from shards.inspect.digest_parts import mix

cdef enum:
    STREAM_NUMBERS = 8          # between the nodes and the groups of a stream


# Encoding

cdef uint8_t rdb_type(EntryEncoding encoding, const void *value) noexcept nogil:
    return RDB_STREAM_LISTPACKS_3


cdef uint8_t rdb_type_for_70(uint8_t type) noexcept nogil:
    return RDB_STREAM_LISTPACKS_2       # which lacks the time when a consumer was last active


cdef void encode_stream_node(Buffer *out, Id id, const Listpack *pack,
                             Compression compress) noexcept nogil:
    cdef char raw[16]
    raw_id(id, raw)
    encode_string(out, raw, 16, compress)
    encode_pack(out, pack, compress)


cdef void encode_stream(Buffer *out, const Stream *stream, Compression compress,
                        bint active) noexcept nogil:
    cdef IdCursor cursor
    cdef bint more = idtree_seek_first(&stream.nodes, &cursor)
    encode_length(out, idtree_count(&stream.nodes))
    while more:
        encode_stream_node(
            out, idcursor_entry(&cursor).id, <const Listpack *>idcursor_entry(&cursor).value,
            compress)
        more = idcursor_next(&cursor)
    encode_stream_trailer(out, stream, compress, active)


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef Compression compress = <Compression>encoder.compress
    encode_stream(
        encoder.out, <const Stream *>value, compress, encoder.rdb_type == RDB_STREAM_LISTPACKS_3)


cdef uint64_t leading_count(const void *value) noexcept nogil:
    return idtree_count(&(<const Stream *>value).nodes)


cdef uint32_t part_count(const void *value) noexcept nogil:
    return <uint32_t>leading_count(value)


cdef void list_nodes(const void *value, void **nodes, Id *ids) noexcept nogil:
    cdef IdCursor cursor
    cdef uint32_t i
    idtree_seek_first(&(<const Stream *>value).nodes, &cursor)
    for i in range(part_count(value)):
        ids[i] = idcursor_entry(&cursor).id
        nodes[i] = idcursor_entry(&cursor).value
        idcursor_next(&cursor)


cdef void encode_node(Encoder *encoder, const void *node, const Id *id) noexcept nogil:
    encode_stream_node(encoder.out, id[0], <const Listpack *>node, <Compression>encoder.compress)


cdef void encode_trailer(Encoder *encoder, const void *value) noexcept nogil:
    encode_stream_trailer(encoder.out, <const Stream *>value, <Compression>encoder.compress, True)


# Decoding

cdef void *decode(Decoder *decoder) except? NULL:
    cdef Decoded decoded
    decoded.value = NULL
    decoded.encoding = ENCODING_STREAM
    return decode_result(decoder, TYPE_STREAM, &decoded, decode_stream(
        <Store *>decoder.store, decoder.database, decoder.rdb_type, <Reader *>decoder.reader,
        &decoded))


cdef void skip_lengths(Reader *reader, int count) noexcept nogil:
    while count:
        count -= 1
        read_length(reader)


cdef void skip_ids(Reader *reader) noexcept nogil:
    cdef uint64_t count = read_claim(reader)
    if count > UINT64_MAX // sizeof(Id):
        reader.failed = True
    skip_bytes(reader, count * sizeof(Id))


cdef void skip_producers(Reader *reader) noexcept nogil:
    cdef uint64_t producers, records
    skip_lengths(reader, 2)             # IDMP-DURATION and IDMP-MAXSIZE
    producers = read_claim(reader)
    while producers and not reader.failed:
        producers -= 1
        skip_string(reader)
        records = read_claim(reader)
        while records and not reader.failed:
            records -= 1
            skip_string(reader)
            skip_lengths(reader, 2)     # the entry's ID
    skip_lengths(reader, 2)             # counters for XINFO


cdef void skip(uint8_t type, Reader *reader) noexcept nogil:
    cdef bint counted = type != RDB_STREAM_LISTPACKS
    cdef uint64_t groups, consumers, pending
    skip_strings(reader, read_claim(reader), 2)
    skip_lengths(reader, 8 if counted else 3)
    groups = read_claim(reader)
    while groups and not reader.failed:
        groups -= 1
        skip_string(reader)
        skip_lengths(reader, 3 if counted else 2)
        pending = read_claim(reader)
        while pending and not reader.failed:
            pending -= 1
            take(reader, sizeof(Id) + 8)
            read_length(reader)
        consumers = read_claim(reader)
        while consumers and not reader.failed:
            consumers -= 1
            skip_string(reader)
            take(reader, 16 if type >= RDB_STREAM_LISTPACKS_3 else 8)
            skip_ids(reader)
        if type >= RDB_STREAM_LISTPACKS_5:
            skip_ids(reader)
    if type >= RDB_STREAM_LISTPACKS_4:
        skip_producers(reader)


cdef bint decode_piece(Decoder *decoder, Growing *growing) noexcept nogil:
    return decode_stream_piece(decoder.pool, growing, <Reader *>decoder.reader)


cdef void begin_stream(PieceLog log, Reader *reader) noexcept:
    cdef Buffer payload
    cdef uint16_t version = RDB_VERSION
    cdef uint64_t checksum
    cdef uint8_t type = RDB_STREAM_LISTPACKS_3
    memset(&payload, 0, sizeof(payload))
    buffer_append(&payload, &type, 1)
    encode_length(&payload, 0)      # nodes
    for _ in range(STREAM_NUMBERS):
        read_length(reader)
        encode_length(&payload, 0)
    buffer_append(&payload, reader.p, reader.end - reader.p)
    buffer_append(&payload, &version, 2)
    checksum = crc64(0, payload.data, payload.used)
    buffer_append(&payload, &checksum, 8)
    log.begin(4, b"RESTORE")
    log_number(log.keyspace.store, 0)
    log_argument(log.keyspace.store, payload.data, payload.used)
    log_done(log.keyspace.store)
    buffer_free(&payload)


cdef void log_id(PieceLog log, Id id) noexcept:
    cdef char text[NUMBER_BYTES_MAX]
    log_argument(log.keyspace.store, text, <size_t>format_id(text, id))


cdef void add_entries(PieceLog log, const Stream *stream) noexcept:
    cdef Store *store = log.keyspace.store
    cdef StreamCursor cursor
    cdef char digits[NUMBER_BYTES_MAX]
    cdef const char *data
    cdef uint8_t *field
    cdef uint8_t *p
    cdef size_t n = 0
    cdef uint64_t i
    cdef Id low = log.last, high
    memset(&high, 0xFF, sizeof(high))
    id_increment(&low)
    stream_seek(stream, low, high, False, &cursor)
    while stream_next(&cursor):
        log.begin(<uint32_t>(3 + 2 * cursor.pairs), b"XADD")
        log_id(log, cursor.id)
        field = cursor.base_fields
        p = cursor.content
        for i in range(2 * cursor.pairs):
            if cursor.flags & ENTRY_SAME_FIELDS and i % 2 == 0:
                data = listpack_text(field, digits, &n)
                field = listpack_skip(field)
            else:
                data = listpack_text(p, digits, &n)
                p = listpack_skip(p)
            log_argument(store, data, n)
        log_done(store)
        log.last = cursor.id


cdef void end_stream(PieceLog log, const Stream *stream) noexcept:
    log.begin(7, b"XSETID")
    log_id(log, stream.last_id)
    log_argument(log.keyspace.store, b"ENTRIESADDED", 12)
    log_number(log.keyspace.store, <int64_t>stream.entries_added)
    log_argument(log.keyspace.store, b"MAXDELETEDID", 12)
    log_id(log, stream.max_deleted_id)
    log_done(log.keyspace.store)


cdef void log_piece(object log, uint8_t rdb_type, Reader *reader, const void *value,
                    bint is_first) noexcept:
    if is_first:
        begin_stream(<PieceLog>log, reader)
    add_entries(<PieceLog>log, <const Stream *>value)


cdef void log_end(object log, const void *value) noexcept:
    end_stream(<PieceLog>log, <const Stream *>value)


# Rollback. In the records of consumer groups, the name is the group's and the data the consumer's.

cdef void record_node(Records *records, const Stream *stream, Id id) noexcept nogil:
    cdef const UndoRecord *last = records.newest
    if last != NULL and last.kind == EDIT_NODE and id_compare(last.id, id) == 0:
        return
    cdef const IdEntry *node = idtree_find(&stream.nodes, id)
    cdef const Listpack *pack = <const Listpack *>node.value if node != NULL else NULL
    cdef size_t n = pack.bytes if pack != NULL else 0
    add_record(records, EDIT_NODE, pack != NULL, NULL, 0, pack, n).id = id


cdef void record_group(Records *records, const Stream *stream, const char *name,
                       size_t n) noexcept nogil:
    cdef const Group *group = stream_group(stream, name, n)
    cdef UndoRecord *record = add_record(records, EDIT_GROUP, group != NULL, name, n, NULL, 0)
    if group != NULL:
        record.id = group.last_id
        record.numbers[0] = <uint64_t>group.entries_read


cdef void revert_group(Pool *pool, Stream *stream, const UndoRecord *record) noexcept nogil:
    cdef Group *group = stream_group(stream, record_name(record), record.name_length)
    if not record.existed:
        if group != NULL:
            stream_remove_group(pool, stream, group)
        return
    if group == NULL:
        group = stream_add_group(
            pool, stream, record_name(record), record.name_length, record.id, 0)
    group.last_id = record.id
    group.entries_read = <int64_t>record.numbers[0]


cdef void record_consumer(Records *records, const Group *group, const char *name,
                          size_t n) noexcept nogil:
    cdef const Consumer *consumer = group_consumer(group, name, n)
    cdef UndoRecord *record = add_record(
        records, EDIT_CONSUMER, consumer != NULL, group.named.name, group.named.length, name, n)
    if consumer != NULL:
        record.numbers[0] = <uint64_t>consumer.seen_ms
        record.numbers[1] = <uint64_t>consumer.active_ms


cdef void revert_consumer(Pool *pool, Stream *stream, const UndoRecord *record) noexcept nogil:
    cdef Group *group = stream_group(stream, record_name(record), record.name_length)
    cdef Consumer *consumer = group_consumer(group, record_data(record), record.data_length)
    if not record.existed:
        if consumer != NULL:
            stream_remove_consumer(pool, stream, group, consumer)
        return
    if consumer == NULL:
        consumer = stream_add_consumer(
            pool, stream, group, record_data(record), record.data_length, 0)
    consumer.seen_ms = <int64_t>record.numbers[0]
    consumer.active_ms = <int64_t>record.numbers[1]


cdef void record_pending(Records *records, const Group *group, Id id) noexcept nogil:
    cdef const Pending *pending = pending_find(group, id)
    cdef UndoRecord *record
    if pending == NULL:
        record = add_record(
            records, EDIT_PENDING, False, group.named.name, group.named.length, NULL, 0)
    else:
        record = add_record(records, EDIT_PENDING, True, group.named.name, group.named.length,
                            pending.consumer.named.name, pending.consumer.named.length)
        record.numbers[0] = <uint64_t>pending.delivered_ms
        record.numbers[1] = pending.deliveries
    record.id = id


cdef void revert_pending(Pool *pool, Stream *stream, const UndoRecord *record) noexcept nogil:
    cdef Group *group = stream_group(stream, record_name(record), record.name_length)
    cdef Pending *pending
    if not record.existed:
        stream_acknowledge(pool, stream, group, record.id)
        return
    pending = stream_assign(pool, stream, group, record.id,
                            group_consumer(group, record_data(record), record.data_length))
    pending.delivered_ms = <int64_t>record.numbers[0]
    pending.deliveries = record.numbers[1]


cdef void record_edit(Records *records, const Edit *edit) noexcept nogil:
    if edit.kind == EDIT_NODE:
        record_node(records, <const Stream *>edit.structure, (<const Id *>edit.subject)[0])
    elif edit.kind == EDIT_GROUP:
        record_group(
            records, <const Stream *>edit.structure, <const char *>edit.subject, edit.count)
    elif edit.kind == EDIT_CONSUMER:
        record_consumer(records, <const Group *>edit.group, <const char *>edit.subject, edit.count)
    else:
        record_pending(records, <const Group *>edit.group, (<const Id *>edit.subject)[0])


cdef void revert_edit(Store *store, const Key *key, Entry *entry,
                      const UndoRecord *record) noexcept:
    cdef Pool *pool = store_pool(store, key.database)
    cdef Stream *stream = <Stream *>entry_pointer(entry)
    if record.kind == EDIT_NODE:
        stream_replace_node(pool, stream, record.id,
                            <const Listpack *>record_data(record) if record.existed else NULL)
    elif record.kind == EDIT_GROUP:
        revert_group(pool, stream, record)
    elif record.kind == EDIT_CONSUMER:
        revert_consumer(pool, stream, record)
    else:
        revert_pending(pool, stream, record)


cdef void restore_header(void *value, const void *saved) noexcept nogil:
    cdef Stream *stream = <Stream *>value
    cdef const Stream *header = <const Stream *>saved
    stream.length = header.length
    stream.first_id = header.first_id
    stream.last_id = header.last_id
    stream.max_deleted_id = header.max_deleted_id
    stream.entries_added = header.entries_added


# Inspection

cdef int check(EntryEncoding encoding, const void *value) except -1:
    return stream_check(<const Stream *>value)


cdef void hide_times(const Stream *stream, list hidden):
    """Put a stream's times of consumers aside, or back."""
    cdef NamePlace place = NamePlace(0, 0)
    cdef NamePlace inner
    cdef Group *group
    cdef Consumer *reader
    cdef bint back = len(hidden) > 0
    cdef Py_ssize_t at = 0
    while True:
        group = <Group *>names_next(&stream.groups, &place)
        if group == NULL:
            return
        inner = NamePlace(0, 0)
        while True:
            reader = <Consumer *>names_next(&group.consumers, &inner)
            if reader == NULL:
                break
            if back:
                reader.seen_ms, reader.active_ms = hidden[at]
                at += 1
            else:
                hidden.append((reader.seen_ms, reader.active_ms))
                reader.seen_ms = reader.active_ms = 0


cdef int fingerprint(Buffer *out, Store *store, uint32_t database, const Entry *entry) except -1:
    """Without the times when consumers were last seen, which reads update."""
    cdef const Stream *stream = <const Stream *>entry_pointer(entry)
    cdef list hidden = []
    hide_times(stream, hidden)
    encode_stream(out, stream, COMPRESS_NOT, True)
    hide_times(stream, hidden)
    return 0


cdef bytes mix_digest(object ctx, bytes key, bytes digest):
    for part in stream_parts(ctx, key):
        digest = mix(digest, part)
    return digest


cdef DataType hooks
cdef CoreType core
cdef UndoHooks undo
hooks.memory = stream_hooks()
hooks.keeps_empty = True
hooks.encode = encode
hooks.decode = decode
hooks.check = check
hooks.part_count = part_count
core.rdb_type = rdb_type
core.skip = skip
core.digest = mix_digest
core.decode_piece = decode_piece
core.log_piece = log_piece
core.rdb_type_for_70 = rdb_type_for_70
core.fingerprint = fingerprint
core.leading_count = leading_count
core.is_ordered = True
core.list_nodes = list_nodes
core.encode_node = encode_node
core.has_node_ids = True
core.encode_trailer = encode_trailer
core.log_end = log_end
core.undo = &undo
undo.record = record_edit
undo.revert = revert_edit
undo.header_bytes = sizeof(Stream)
undo.restore_header = restore_header
register_core_type("stream", &hooks, &core, (
    RDB_STREAM_LISTPACKS, RDB_STREAM_LISTPACKS_2, RDB_STREAM_LISTPACKS_3, RDB_STREAM_LISTPACKS_4,
    RDB_STREAM_LISTPACKS_5,
))
