"""The sorted set type: RDB formats, parts, undo records and checks."""

from libc.math cimport INFINITY
from libc.stdint cimport INT64_MAX, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport strtod
from libc.string cimport memcpy

from persistence.migration.piece_log cimport NUMBER_BYTES_MAX, PieceLog, Words, add_word
from persistence.rdb.core_types cimport CoreType, decode_result, register_core_type
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.encode cimport (
    RDB_ZSET, RDB_ZSET_2, RDB_ZSET_LISTPACK, RDB_ZSET_ZIPLIST, Compression, encode_length,
    encode_pack, encode_string,
)
from persistence.rdb.packs cimport read_pack
from persistence.rdb.reader cimport (
    SCORE_TEXT_MAX, Reader, Text, has_input, read_claim, read_double_text, read_length, read_string,
    stores_member, take, text_free,
)
from persistence.rdb.skip cimport skip_string
from protocol.buffer cimport Buffer, buffer_append
from protocol.native cimport compare_bytes, load64
from protocol.numbers cimport format_double
from shards.type_hooks.common cimport has_repeats, is_compact, is_missing, is_whole
from shards.execution.undo.elements cimport UndoHooks
from shards.execution.undo.records cimport Records, UndoRecord, add_record, record_name
from shards.keyspace.entry cimport Entry, entry_pointer
from shards.keyspace.store cimport Key, Store, store_pool
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.dict cimport dict_hash
from shards.types.edits cimport EDIT_MEMBER, Edit
from shards.types.idtree cimport Id
from shards.types.kinds cimport ENCODING_LISTPACK, TYPE_ZSET, EntryEncoding
from shards.types.listpack cimport (
    Element, Listpack, listpack_first, listpack_free, listpack_get, listpack_next, listpack_text,
    listpack_validate,
)
from shards.types.scoreleaf cimport Leaf, leaf_member, leaf_score
from shards.types.scoretree cimport (
    Zset, ZsetCursor, zcursor_member, zcursor_next, zcursor_score, zset_check, zset_count,
    zset_find, zset_insert, zset_leaves, zset_remove, zset_seek_rank, zset_trim, zset_update,
)
from shards.types.zset cimport (
    ADD_INSERTED, ADD_MORE_FOLLOW, SortedCursor, SortedItem, SortedSet, sorted_add, sorted_expect,
    sorted_item, sorted_new, sorted_seek_rank, sorted_step, zset_hooks,
)
from shards.views.zset cimport sorted_of

from protocol.numbers import double_digits
from shards.type_hooks.rewriting import in_order, with_items
from shards.inspect.digest_parts import EMPTY, add, mix
from shards.views.zset import ZsetView


# Encoding

cdef uint8_t rdb_type(EntryEncoding encoding, const void *value) noexcept nogil:
    return RDB_ZSET_LISTPACK if encoding == ENCODING_LISTPACK else RDB_ZSET_2


cdef void encode_leaf(Buffer *out, const Leaf *leaf, Compression compress) noexcept nogil:
    cdef uint32_t place = leaf.count
    cdef const char *member
    cdef size_t n = 0
    cdef double score
    while place:
        place -= 1
        member, score = leaf_member(leaf, place, &n), leaf_score(leaf, place)
        encode_string(out, member, n, compress)
        buffer_append(out, &score, 8)


cdef void encode_zset(Buffer *out, const Zset *zset, Compression compress) noexcept nogil:
    """From the last member to the first: whoever reads them inserts each at the front."""
    cdef const Leaf *leaf = zset.leaves[zset.last]
    encode_length(out, zset_count(zset))
    while leaf != NULL:
        encode_leaf(out, leaf, compress)
        leaf = zset.leaves[leaf.previous]


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef Compression compress = <Compression>encoder.compress
    if encoder.encoding == ENCODING_LISTPACK:
        encode_pack(encoder.out, value, compress)
    else:
        encode_zset(encoder.out, <const Zset *>value, compress)


cdef uint64_t leading_count(const void *value) noexcept nogil:
    return zset_count(<const Zset *>value)


cdef uint32_t part_count(const void *value) noexcept nogil:
    return (<const Zset *>value).leaf_count


cdef void list_nodes(const void *value, void **nodes, Id *ids) noexcept nogil:
    zset_leaves(<Zset *>value, <Leaf **>nodes)


cdef void encode_node(Encoder *encoder, const void *node, const Id *id) noexcept nogil:
    encode_leaf(encoder.out, <const Leaf *>node, <Compression>encoder.compress)


# Decoding

cdef void begin_zset(Store *store, uint32_t database, SortedSet *set) noexcept nogil:
    set.pool = store_pool(store, database)
    set.rules = &store.zset_rules
    set.entries_max = store.limits.zset_max_listpack_entries
    set.value_max = store.limits.zset_max_listpack_value


cdef void add_scored(SortedSet *set, bint binary, Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text member
    cdef const uint8_t *p
    cdef double score = 0, result
    cdef uint64_t bits
    while left[0] and has_input(reader, 1) and read_string(reader, &member):
        if binary:
            p = take(reader, 8)
            if p != NULL:
                bits = load64(p)
                memcpy(&score, &bits, 8)
        else:
            score = read_double_text(reader)
        if score != score:
            reader.failed = True
        if not reader.failed and stores_member(reader, &member) and sorted_add(
                set, ADD_MORE_FOLLOW, score, <const char *>member.data, member.n,
                &result) != ADD_INSERTED:
            reader.failed = True
        text_free(&member)
        left[0] -= 1
    if set.encoding != ENCODING_LISTPACK:
        zset_trim(set.pool, <Zset *>set.value)


cdef bint decode_zset(Store *store, uint32_t database, bint binary, Reader *reader,
                      Decoded *decoded) noexcept nogil:
    cdef SortedSet set
    cdef uint64_t count = read_length(reader)
    if is_missing(reader, count):
        return False
    begin_zset(store, database, &set)
    sorted_new(&set, INT64_MAX if reader.exact else min(count, <uint64_t>INT64_MAX), 0)
    add_scored(&set, binary, reader, &count)
    decoded.encoding = set.encoding
    decoded.value = set.value
    return is_whole(reader, count)


cdef bint packed_score(const uint8_t *p, double *score) noexcept nogil:
    """The score at an element; False if it is none."""
    cdef char text[SCORE_TEXT_MAX + 1]
    cdef char *behind
    cdef Element element
    listpack_get(p, &element)
    if element.data == NULL:
        score[0] = <double>element.number
        return True
    if element.length == 0 or element.length > SCORE_TEXT_MAX:
        return False
    memcpy(text, element.data, element.length)
    text[element.length] = 0
    score[0] = strtod(text, &behind)
    return behind == text + element.length and score[0] == score[0]


cdef bint precedes(uint8_t *first, uint8_t *second) noexcept nogil:
    """Whether two members with equal scores are in order."""
    cdef char first_digits[24]
    cdef char second_digits[24]
    cdef size_t first_n, second_n
    cdef const char *first_text = listpack_text(first, first_digits, &first_n)
    cdef const char *second_text = listpack_text(second, second_digits, &second_n)
    return compare_bytes(first_text, first_n, second_text, second_n) < 0


cdef bint decode_zset_pack(Store *store, uint32_t database, bint ziplist, Reader *reader,
                           Decoded *decoded) noexcept nogil:
    """Redis takes any order for granted; here one that is not sorted is sorted."""
    cdef SortedSet set
    cdef uint64_t count
    cdef Listpack *pack
    cdef uint8_t *p
    cdef uint8_t *behind
    cdef uint8_t *previous = NULL
    cdef char scratch[24]
    cdef const char *member
    cdef size_t n
    cdef double score = 0, last = -INFINITY, result
    cdef bint sorted_already = True, sound = True
    begin_zset(store, database, &set)
    pack = read_pack(set.pool, reader, ziplist, &count)
    if pack == NULL:
        return False
    if reader.exact:        # from another shard, so it is sorted and has no repeats
        decoded.encoding = ENCODING_LISTPACK
        decoded.value = pack
        return True
    sound = (not is_missing(reader, count) and not count & 1
             and not has_repeats(store, pack, True))
    p = listpack_first(pack) if sound else NULL
    while p != NULL:
        behind = listpack_next(p)
        if not packed_score(behind, &score):
            sound = False
            break
        if score < last or (score == last and previous != NULL and not precedes(previous, p)):
            sorted_already = False
        last = score
        previous = p
        p = listpack_next(behind)
    if not sound:
        listpack_free(set.pool, pack)
        return False
    if sorted_already:
        set.encoding = ENCODING_LISTPACK
        set.value = pack
        sorted_expect(&set, count // 2)
    else:
        sorted_new(&set, count // 2, 0)
        p = listpack_first(pack)
        while p != NULL:
            behind = listpack_next(p)
            member = listpack_text(p, scratch, &n)
            packed_score(behind, &score)
            sorted_add(&set, 0, score, member, n, &result)
            p = listpack_next(behind)
        listpack_free(set.pool, pack)
    decoded.encoding = set.encoding
    decoded.value = set.value
    return True


cdef inline bint decode_any(Store *store, uint32_t database, uint8_t type, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    if type == RDB_ZSET or type == RDB_ZSET_2:
        return decode_zset(store, database, type == RDB_ZSET_2, reader, decoded)
    return decode_zset_pack(store, database, type == RDB_ZSET_ZIPLIST, reader, decoded)


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Decoded decoded
    decoded.value = NULL
    decoded.encoding = ENCODING_LISTPACK
    return decode_result(decoder, TYPE_ZSET, &decoded, decode_any(
        <Store *>decoder.store, decoder.database, decoder.rdb_type, <Reader *>decoder.reader,
        &decoded))


cdef void skip(uint8_t type, Reader *reader) noexcept nogil:
    cdef uint64_t count = read_claim(reader) if type == RDB_ZSET or type == RDB_ZSET_2 else 1
    while count and not reader.failed:
        count -= 1
        skip_string(reader)
        if type == RDB_ZSET:
            read_double_text(reader)
        elif type == RDB_ZSET_2:
            take(reader, 8)


cdef bint decode_piece(Decoder *decoder, Growing *growing) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef Decoded *decoded = &growing.decoded
    cdef SortedSet set
    begin_zset(<Store *>decoder.store, decoder.database, &set)
    set.encoding = decoded.encoding
    set.value = decoded.value
    if set.value == NULL:
        sorted_new(&set, INT64_MAX, 0)
    add_scored(&set, True, reader, &growing.left)
    decoded.encoding = set.encoding
    decoded.value = set.value
    return not reader.failed


cdef bint add_score_and_member(Words *words, Reader *reader) noexcept nogil:
    """A member of a sorted set, after its score."""
    cdef Text member
    cdef char digits[NUMBER_BYTES_MAX]
    cdef double score
    if not read_string(reader, &member):
        return False
    memcpy(&score, reader.p, sizeof(score))
    reader.p += sizeof(score)
    add_word(words, digits, format_double(digits, score))
    add_word(words, <const char *>member.data, member.n)
    text_free(&member)
    return True


cdef void log_piece(object log, uint8_t rdb_type, Reader *reader, const void *value,
                    bint is_first) noexcept:
    (<PieceLog>log).add(b"ZADD", reader, add_score_and_member)


# Rollback

cdef void record_score(Records *records, const char *name, size_t n,
                       const ZsetCursor *cursor) noexcept nogil:
    cdef bint existed = cursor.leaf != NULL
    cdef double score = zcursor_score(cursor) if existed else 0
    cdef UndoRecord *record = add_record(records, EDIT_MEMBER, existed, name, n, NULL, 0)
    memcpy(record.numbers, &score, sizeof(score))


cdef void record_edit(Records *records, const Edit *edit) noexcept nogil:
    cdef const Zset *zset = <const Zset *>edit.structure
    cdef const char *name = <const char *>edit.subject
    cdef size_t n = edit.count
    cdef ZsetCursor cursor
    cdef uint64_t _
    if edit.kind == EDIT_MEMBER:
        zset_find(zset, dict_hash(zset.members, name, n), name, n, &cursor)
        record_score(records, name, n, &cursor)
        return
    zset_seek_rank(zset, edit.first, &cursor)
    for _ in range(edit.count):
        name = zcursor_member(&cursor, &n)
        record_score(records, name, n, &cursor)
        zcursor_next(&cursor)


cdef void revert_edit(Store *store, const Key *key, Entry *entry,
                      const UndoRecord *record) noexcept:
    cdef Pool *pool = store_pool(store, key.database)
    cdef Zset *zset = <Zset *>entry_pointer(entry)
    cdef const char *name = record_name(record)
    cdef uint64_t hash = dict_hash(zset.members, name, record.name_length)
    cdef ZsetCursor cursor
    cdef bint exists = zset_find(zset, hash, name, record.name_length, &cursor)
    cdef double score
    memcpy(&score, record.numbers, sizeof(score))
    if not record.existed:
        if exists:
            zset_remove(pool, zset, &cursor)
    elif not exists:
        zset_insert(pool, zset, hash, score, name, record.name_length, False)
    else:
        zset_update(pool, zset, hash, &cursor, score)


# Inspection

cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef uint64_t count = 0
    if encoding != ENCODING_LISTPACK:
        return zset_check(<const Zset *>value)
    if not listpack_validate(<const uint8_t *>value, (<Listpack *>value).bytes, True, &count):
        raise AssertionError("a sorted set's listpack is invalid")
    if count % 2:
        raise AssertionError("a member without a score")
    return 0


cdef int fingerprint(Buffer *out, Store *store, uint32_t database, const Entry *entry) except -1:
    """Independent of the encoding, which SORT may change."""
    cdef SortedSet set
    cdef SortedCursor cursor
    cdef SortedItem item
    sorted_of(store, database, entry, &set)
    cdef bint more = sorted_seek_rank(&set, 0, &cursor)
    while more:
        sorted_item(&cursor, &item)
        buffer_append(out, &item.score, sizeof(item.score))
        buffer_append(out, item.member, item.length)
        buffer_append(out, &item.length, sizeof(item.length))
        more = sorted_step(&cursor, False)
    return 0


cdef bytes mix_digest(object ctx, bytes key, bytes digest):
    for member, score in ZsetView.open(ctx, key).items():
        digest = add(digest, mix(mix(EMPTY, member), double_digits(score)))
    return digest


def score_first(pair):
    return b"%.17g" % pair[1], pair[0]


cdef object commands(object ctx, bytes key):
    view = ZsetView.open(ctx, key)
    return with_items(b"ZADD", key, map(score_first, in_order(view.slice, len(view))))


cdef DataType hooks
cdef CoreType core
cdef UndoHooks undo
hooks.memory = zset_hooks()
hooks.encode = encode
hooks.decode = decode
hooks.check = check
hooks.is_compact = is_compact
hooks.part_count = part_count
core.rdb_type = rdb_type
core.skip = skip
core.digest = mix_digest
core.decode_piece = decode_piece
core.log_piece = log_piece
core.commands = commands
core.fingerprint = fingerprint
core.leading_count = leading_count
core.list_nodes = list_nodes
core.encode_node = encode_node
core.undo = &undo
undo.record = record_edit
undo.revert = revert_edit
register_core_type("zset", &hooks, &core, (
    RDB_ZSET, RDB_ZSET_2, RDB_ZSET_ZIPLIST, RDB_ZSET_LISTPACK,
))
