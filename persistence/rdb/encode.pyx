"""Writing values in Redis's RDB format; see encode.pxd."""

from libc.stdint cimport INT8_MAX, INT8_MIN, INT16_MAX, INT16_MIN, INT32_MAX, INT32_MIN, int64_t
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memmove, memset

from persistence.rdb.hash_ttls cimport RDB_HASH_LISTPACK_EX, RDB_HASH_METADATA, WRITTEN_BASE
from persistence.rdb.module_format cimport MODULE_END, RDB_MODULE
from protocol.buffer cimport Buffer, buffer_append, buffer_reserve
from protocol.numbers cimport format_int64
from shards.keyspace.entry cimport (
    ENCODING_HT, ENCODING_INTSET, ENCODING_LISTPACK, TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STRING,
    TYPE_ZSET, Entry, EntryEncoding, EntryType, entry_encoding, entry_pointer, entry_string,
    entry_type,
)
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport ENCODING_MODULE, Encoder
from shards.types.dict cimport Dict, DictItem, DictIterator, dict_count, dict_next
from shards.types.field_ttls cimport ENCODING_LISTPACK_EX, dict_deadline, earliest_deadline, repack
from shards.types.idtree cimport (
    Id, IdCursor, IdEntry, IdTree, idcursor_entry, idcursor_next, idtree_count, idtree_seek_first,
)
from shards.types.intset cimport Intset, intset_bytes
from shards.types.listpack cimport (
    Element, Listpack, listpack_first, listpack_free, listpack_get, listpack_length, listpack_next,
    string_is_integer,
)
from shards.types.lzf cimport lzf_compress
from shards.types.quicklist cimport Compressed, Quicklist, QuicklistNode
from shards.types.registry cimport data_types, module_id
from shards.types.scoretree cimport (
    Node, Zset, ZsetCursor, node_member, zcursor_node, zcursor_previous, zset_count, zset_seek_last,
)
from shards.types.stream cimport Consumer, Group, NamePlace, Pending, Stream, names_next

cdef extern from *:
    uint32_t swapped32 "__builtin_bswap32"(uint32_t) noexcept nogil
    uint64_t swapped64 "__builtin_bswap64"(uint64_t) noexcept nogil

cdef enum:
    INTEGER_TEXT_MAX = 11       # bytes of a string that may be written as an int32
    COMPRESS_BYTES_MIN = 21     # nothing shorter gets smaller
    HEAD_BYTES_MAX = 32         # of a compressed string
    GAIN_MIN = 8                # strings that get smaller by less than an eighth are passed over
    TRIED_EACH = 16             # but for one in so many
    GAIN_BYTES = 64 << 10       # of those that were tried last
    ALWAYS_BYTES_MIN = 16 << 10     # longer ones are always tried


cdef inline void append_byte(Buffer *out, uint8_t byte) noexcept nogil:
    buffer_append(out, &byte, 1)


cdef void encode_length(Buffer *out, uint64_t length) noexcept nogil:
    cdef uint32_t short_length
    if length < 1 << 6:
        append_byte(out, <uint8_t>length)
    elif length < 1 << 14:
        append_byte(out, <uint8_t>(LENGTH_14_BITS | length >> 8))
        append_byte(out, <uint8_t>length)
    elif length >> 32 == 0:
        append_byte(out, LENGTH_32_BITS)
        short_length = swapped32(<uint32_t>length)
        buffer_append(out, &short_length, 4)
    else:
        append_byte(out, LENGTH_64_BITS)
        length = swapped64(length)
        buffer_append(out, &length, 8)


cdef inline size_t length_bytes(uint64_t length) noexcept nogil:
    """How many `encode_length` writes."""
    return 1 if length < 1 << 6 else 2 if length < 1 << 14 else 5 if length >> 32 == 0 else 9


cdef bint encode_integer(Buffer *out, int64_t number) noexcept nogil:
    """A number as a string in 2, 3 or 5 bytes; False if it takes more."""
    if INT8_MIN <= number <= INT8_MAX:
        append_byte(out, STRING_INT8)
        buffer_append(out, &number, 1)
    elif INT16_MIN <= number <= INT16_MAX:
        append_byte(out, STRING_INT16)
        buffer_append(out, &number, 2)
    elif INT32_MIN <= number <= INT32_MAX:
        append_byte(out, STRING_INT32)
        buffer_append(out, &number, 4)
    else:
        return False
    return True


cdef void encode_compressed(Buffer *out, const void *data, size_t n, size_t length) noexcept nogil:
    append_byte(out, STRING_LZF)
    encode_length(out, n)
    encode_length(out, length)
    buffer_append(out, data, n)


cdef void encode_string(Buffer *out, const void *data, size_t n,
                        Compression compress) noexcept nogil:
    cdef int64_t number
    cdef size_t packed, at
    cdef Mark mark
    if n <= INTEGER_TEXT_MAX and string_is_integer(<const char *>data, n, &number):
        if encode_integer(out, number):
            return
    if compress == COMPRESS_LATER and n >= COMPRESS_BYTES_MIN:
        mark.at = out.used
        mark.length = n
        buffer_append(&(<MarkedBuffer *>out).marks, &mark, sizeof(mark))
    elif compress and n >= COMPRESS_BYTES_MIN:
        # Written after the room for what is before it, whose lengths depend on it.
        at = out.used + HEAD_BYTES_MAX
        buffer_reserve(out, HEAD_BYTES_MAX + n)
        packed = lzf_compress(<const uint8_t *>data, n, <uint8_t *>out.data + at, n - 4)
        if packed:
            append_byte(out, STRING_LZF)
            encode_length(out, packed)
            encode_length(out, n)
            memmove(out.data + out.used, out.data + at, packed)
            out.used += packed
            return
    encode_length(out, n)
    buffer_append(out, data, n)


cdef void append_marked(MarkedBuffer *target, MarkedBuffer *source) noexcept nogil:
    cdef Mark *mark = <Mark *>buffer_reserve(&target.marks, source.marks.used)
    cdef size_t i
    if source.marks.used:
        memcpy(mark, source.marks.data, source.marks.used)
    for i in range(source.marks.used // sizeof(Mark)):
        mark[i].at += target.out.used
    target.marks.used += source.marks.used
    source.marks.used = 0
    buffer_append(&target.out, source.out.data, source.out.used)
    source.out.used = 0


cdef inline bint is_tried(Gain *gain, uint64_t length) noexcept nogil:
    """Whether a string is worth the time that compressing it takes."""
    if length >= ALWAYS_BYTES_MIN or gain.saved * GAIN_MIN >= gain.tried:
        return True
    gain.passed += 1
    return gain.passed % TRIED_EACH == 0


cdef inline void note_gain(Gain *gain, uint64_t length, uint64_t written) noexcept nogil:
    gain.tried += length
    gain.saved += length - written if written < length else 0
    if gain.tried > GAIN_BYTES:
        gain.tried //= 2
        gain.saved //= 2


cdef void compress_marked(const MarkedBuffer *source, Buffer *out, Gain *gain) noexcept nogil:
    cdef const Mark *mark = <const Mark *>source.marks.data
    cdef const char *data = source.out.data
    cdef size_t at = 0, start, before, i
    for i in range(source.marks.used // sizeof(Mark)):
        if not is_tried(gain, mark[i].length):
            continue
        start = mark[i].at + length_bytes(mark[i].length)
        buffer_append(out, data + at, mark[i].at - at)
        before = out.used
        encode_string(out, data + start, mark[i].length, COMPRESS_NOW)
        note_gain(gain, mark[i].length, out.used - before)
        at = start + mark[i].length
    buffer_append(out, data + at, source.out.used - at)


cdef inline void encode_pack(Buffer *out, const void *pack, Compression compress) noexcept nogil:
    encode_string(out, pack, (<const Listpack *>pack).bytes, compress)


cdef uint8_t rdb_type(const Entry *entry) noexcept nogil:
    cdef EntryType type = entry_type(entry)
    cdef EntryEncoding encoding = entry_encoding(entry)
    if type == TYPE_STRING:
        return RDB_STRING
    if type == TYPE_LIST:
        return RDB_LIST_QUICKLIST_2
    if type == TYPE_SET:
        if encoding == ENCODING_INTSET:
            return RDB_SET_INTSET
        return RDB_SET if encoding == ENCODING_HT else RDB_SET_LISTPACK
    if type == TYPE_ZSET:
        return RDB_ZSET_LISTPACK if encoding == ENCODING_LISTPACK else RDB_ZSET_2
    if type == TYPE_HASH:
        if earliest_deadline(encoding, entry_pointer(entry)):
            return RDB_HASH_METADATA if encoding == ENCODING_HT else RDB_HASH_LISTPACK_EX
        return RDB_HASH if encoding == ENCODING_HT else RDB_HASH_LISTPACK
    return RDB_MODULE if encoding == ENCODING_MODULE else RDB_STREAM_LISTPACKS_3


cdef void encode_value(Buffer *out, const Entry *entry, Compression compress) noexcept nogil:
    cdef EntryType type = entry_type(entry)
    cdef EntryEncoding encoding = entry_encoding(entry)
    cdef const void *value
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    if type == TYPE_STRING:
        data = entry_string(entry, scratch, &n)
        encode_string(out, data, n, compress)
        return
    value = entry_pointer(entry)
    cdef Encoder encoder = Encoder(out, compress, encoding, RDB_MODULE)
    if encoding == ENCODING_MODULE:
        encode_length(out, module_id(type))
        data_types()[<int>type].encode(&encoder, value)
        encode_length(out, MODULE_END)
    elif type == TYPE_LIST:
        encode_list(out, encoding, value, compress)
    elif type == TYPE_SET and encoding == ENCODING_INTSET:
        encode_string(out, value, intset_bytes(<const Intset *>value), compress)
    elif encoding == ENCODING_LISTPACK:
        encode_pack(out, value, compress)
    elif encoding == ENCODING_LISTPACK_EX:
        encode_triples(out, <Listpack *>value, compress)
    elif type == TYPE_SET or type == TYPE_HASH:
        encode_dict(out, <const Dict *>value, type == TYPE_HASH, compress)
    elif type == TYPE_ZSET:
        encode_zset(out, <const Zset *>value, compress)
    else:
        encode_stream(out, <const Stream *>value, compress, True)


cdef void encode_for_70(Buffer *out, const Entry *entry, Compression compress) noexcept nogil:
    cdef uint8_t type = rdb_type(entry)
    if type == RDB_SET_LISTPACK:
        append_byte(out, RDB_SET)
        encode_members(out, <Listpack *>entry_pointer(entry), compress)
    elif type == RDB_STREAM_LISTPACKS_3:
        append_byte(out, RDB_STREAM_LISTPACKS_2)
        encode_stream(out, <const Stream *>entry_pointer(entry), compress, False)
    else:
        append_byte(out, type)
        encode_value(out, entry, compress)


cdef void encode_members(Buffer *out, Listpack *pack, Compression compress) noexcept nogil:
    """A small set, as large ones are written."""
    cdef const uint8_t *p = listpack_first(pack)
    cdef Element element
    cdef char digits[24]
    encode_length(out, listpack_length(pack))
    while p != NULL:
        listpack_get(p, &element)
        if element.data == NULL:
            element.data = digits
            element.length = format_int64(digits, element.number)
        encode_string(out, element.data, element.length, compress)
        p = listpack_next(p)


cdef void encode_list(Buffer *out, EntryEncoding encoding, const void *value,
                      Compression compress) noexcept nogil:
    cdef const QuicklistNode *node
    if encoding == ENCODING_LISTPACK:
        encode_length(out, 1)
        encode_length(out, NODE_PACKED)
        encode_pack(out, value, compress)
        return
    encode_length(out, (<const Quicklist *>value).nodes)
    node = (<const Quicklist *>value).head
    while node != NULL:
        encode_list_node(out, node, compress)
        node = node.next


cdef void encode_list_node(Buffer *out, const QuicklistNode *node,
                           Compression compress) noexcept nogil:
    cdef const Compressed *packed
    encode_length(out, NODE_PLAIN if node.plain else NODE_PACKED)
    if node.compressed:
        packed = <const Compressed *>node.data
        encode_compressed(out, packed + 1, packed.bytes, node.bytes)
    else:
        encode_string(out, node.data, node.bytes, compress)


cdef void encode_triples(Buffer *out, Listpack *pack, Compression compress) noexcept nogil:
    """A small hash whose TTLs are all gone is written as a plain one, which Redis 7.2 reads."""
    cdef int64_t earliest = earliest_deadline(ENCODING_LISTPACK_EX, pack)
    cdef uint64_t total = 0
    cdef Pool pool = Pool(0, &total, NULL)
    if earliest:
        buffer_append(out, &earliest, 8)
        encode_pack(out, pack, compress)
        return
    pack = repack(&pool, pack, False)
    encode_pack(out, pack, compress)
    listpack_free(&pool, pack)


cdef void encode_dict(Buffer *out, const Dict *dict, bint values,
                      Compression compress) noexcept nogil:
    cdef DictIterator iterator
    cdef DictItem item
    cdef int64_t base = WRITTEN_BASE
    cdef bint timed = earliest_deadline(ENCODING_HT, dict) != 0
    if timed:
        buffer_append(out, &base, 8)
    encode_length(out, dict_count(dict))
    memset(&iterator, 0, sizeof(iterator))
    while dict_next(dict, &iterator, &item):
        if timed:
            encode_length(out, <uint64_t>dict_deadline(dict, item.data, item.length))
        encode_string(out, item.data, item.length, compress)
        if values:
            encode_string(out, item.value, item.value_length, compress)


cdef void encode_zset(Buffer *out, const Zset *zset, Compression compress) noexcept nogil:
    """From the last member to the first: whoever reads them inserts each at the front."""
    cdef ZsetCursor cursor
    cdef bint more = zset_seek_last(zset, &cursor)
    encode_length(out, zset_count(zset))
    while more:
        encode_member(out, zcursor_node(&cursor), compress)
        more = zcursor_previous(&cursor)


cdef void encode_member(Buffer *out, const Node *node, Compression compress) noexcept nogil:
    cdef size_t n
    cdef const char *member = node_member(node, &n)
    cdef double score = node.score
    encode_string(out, member, n, compress)
    buffer_append(out, &score, 8)


cdef inline void encode_id(Buffer *out, Id id) noexcept nogil:
    encode_length(out, id.ms)
    encode_length(out, id.sequence)


cdef inline void raw_id(Id id, char *out) noexcept nogil:
    id.ms = swapped64(id.ms)
    id.sequence = swapped64(id.sequence)
    memcpy(out, &id, 16)


cdef void encode_pending(Buffer *out, const IdTree *tree, bint whole) noexcept nogil:
    """The ids that are pending; of a group also when, and how often they were delivered."""
    cdef IdCursor cursor
    cdef IdEntry *entry
    cdef Pending *pending
    cdef char raw[16]
    cdef bint more
    encode_length(out, idtree_count(tree))
    more = idtree_seek_first(tree, &cursor)
    while more:
        entry = idcursor_entry(&cursor)
        raw_id(entry.id, raw)
        buffer_append(out, raw, 16)
        if whole:
            pending = <Pending *>entry.value
            buffer_append(out, &pending.delivered_ms, 8)
            encode_length(out, pending.deliveries)
        more = idcursor_next(&cursor)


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
    encode_stream_rest(out, stream, compress, active)


cdef void encode_stream_rest(Buffer *out, const Stream *stream, Compression compress,
                             bint active) noexcept nogil:
    cdef const Group *group
    cdef const Consumer *consumer
    cdef NamePlace group_place = NamePlace(0, 0)
    cdef NamePlace place
    encode_length(out, stream.length)
    encode_id(out, stream.last_id)
    encode_id(out, stream.first_id)
    encode_id(out, stream.max_deleted_id)
    encode_length(out, stream.entries_added)

    encode_length(out, stream.groups.count)
    group = <const Group *>names_next(&stream.groups, &group_place)
    while group != NULL:
        encode_string(out, group.named.name, group.named.length, compress)
        encode_id(out, group.last_id)
        encode_length(out, <uint64_t>group.entries_read)
        encode_pending(out, &group.pending, True)
        encode_length(out, group.consumers.count)
        place = NamePlace(0, 0)
        consumer = <const Consumer *>names_next(&group.consumers, &place)
        while consumer != NULL:
            encode_string(out, consumer.named.name, consumer.named.length, compress)
            buffer_append(out, &consumer.seen_ms, 8)
            if active:
                buffer_append(out, &consumer.active_ms, 8)
            encode_pending(out, &consumer.pending, False)
            consumer = <const Consumer *>names_next(&group.consumers, &place)
        group = <const Group *>names_next(&stream.groups, &group_place)
