"""The set type: RDB formats and checks. Its parts and undo records are a hash table's."""

from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint32_t, uint64_t

from persistence.migration.piece_log cimport PieceLog, add_text
from persistence.rdb.core_types cimport CoreType, decode_result, register_core_type
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.encode cimport (
    RDB_SET, RDB_SET_INTSET, RDB_SET_LISTPACK, Compression, encode_length, encode_pack,
    encode_string,
)
from persistence.rdb.packs cimport read_pack
from persistence.rdb.reader cimport (
    Reader, Text, has_input, read_claim, read_length, read_string, stores_member, text_free,
)
from persistence.rdb.skip cimport skip_strings
from protocol.buffer cimport Buffer
from protocol.numbers cimport format_int64
from shards.type_hooks.common cimport (
    count_buckets, count_items, encode_bucket, encode_dict, has_repeats, is_compact, is_missing,
    is_whole, record_dict, revert_dict,
)
from shards.execution.undo.elements cimport UndoHooks
from shards.keyspace.store cimport Store, store_pool
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.dict cimport Dict
from shards.types.intset cimport Intset, intset_bytes, intset_from, intset_get, intset_validate
from shards.types.kinds cimport (
    ENCODING_HT, ENCODING_INTSET, ENCODING_LISTPACK, TYPE_SET, EntryEncoding,
)
from shards.types.listpack cimport (
    Element, Listpack, listpack_first, listpack_free, listpack_get, listpack_length, listpack_next,
)
from shards.types.set cimport Set, set_add, set_add_element, set_check, set_hooks, set_make_as

from shards.type_hooks.rewriting import scanned, with_items
from shards.inspect.digest_parts import add
from shards.views.set import SetView


# Encoding

cdef uint8_t rdb_type(EntryEncoding encoding, const void *value) noexcept nogil:
    if encoding == ENCODING_INTSET:
        return RDB_SET_INTSET
    return RDB_SET if encoding == ENCODING_HT else RDB_SET_LISTPACK


cdef uint8_t rdb_type_for_70(uint8_t type) noexcept nogil:
    return <uint8_t>RDB_SET if type == RDB_SET_LISTPACK else type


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


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef Compression compress = <Compression>encoder.compress
    if encoder.encoding == ENCODING_HT:
        encode_dict(encoder, <const Dict *>value)
    elif encoder.encoding == ENCODING_INTSET:
        encode_string(encoder.out, value, intset_bytes(<const Intset *>value), compress)
    elif encoder.rdb_type == RDB_SET:
        encode_members(encoder.out, <Listpack *>value, compress)
    else:
        encode_pack(encoder.out, value, compress)


# Decoding

cdef void begin_set(Store *store, uint32_t database, Set *set) noexcept nogil:
    set.pool = store_pool(store, database)
    set.limits = &store.limits
    set.rules = &store.dict_rules


cdef void keep_set(Decoded *decoded, const Set *set) noexcept nogil:
    decoded.encoding = set.encoding
    decoded.value = set.value


cdef void add_members(Set *set, Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text text
    while left[0] and has_input(reader, 1) and read_string(reader, &text):
        if stores_member(reader, &text) and not set_add(set, <const char *>text.data, text.n):
            reader.failed = True
        text_free(&text)
        left[0] -= 1


cdef bint decode_set(Store *store, uint32_t database, Reader *reader,
                     Decoded *decoded) noexcept nogil:
    cdef Set set
    cdef uint64_t count = read_length(reader)
    if is_missing(reader, count):
        return False
    begin_set(store, database, &set)
    set_make_as(&set, ENCODING_HT if reader.exact or <int64_t>min(count, <uint64_t>INT64_MAX)
                > store.limits.set_max_intset_entries else ENCODING_INTSET)
    add_members(&set, reader, &count)
    keep_set(decoded, &set)
    return is_whole(reader, count)


cdef bint decode_set_intset(Store *store, uint32_t database, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    cdef Set set
    cdef Text text
    cdef Intset *integers
    cdef Element element
    cdef uint32_t i
    if not read_string(reader, &text):
        return False
    if not intset_validate(text.data, text.n, True):
        text_free(&text)
        return False
    begin_set(store, database, &set)
    integers = <Intset *>text.data
    if reader.exact or integers.length <= store.limits.set_max_intset_entries:
        decoded.encoding = ENCODING_INTSET
        decoded.value = intset_from(set.pool, text.data, text.n)
    else:
        set_make_as(&set, ENCODING_HT)
        element.data = NULL
        for i in range(integers.length):
            element.number = intset_get(integers, i)
            set_add_element(&set, &element)
        keep_set(decoded, &set)
    text_free(&text)
    return True


cdef bint decode_set_listpack(Store *store, uint32_t database, Reader *reader,
                              Decoded *decoded) noexcept nogil:
    cdef Pool *pool = store_pool(store, database)
    cdef Set set
    cdef uint64_t count
    cdef Listpack *pack = read_pack(pool, reader, False, &count)
    cdef Element element
    cdef uint8_t *p
    if pack == NULL:
        return False
    if is_missing(reader, count) or (not reader.exact and has_repeats(store, pack, False)):
        listpack_free(pool, pack)
        return False
    decoded.encoding = ENCODING_LISTPACK
    decoded.value = pack
    if not reader.exact and <int64_t>count > store.limits.set_max_listpack_entries:
        begin_set(store, database, &set)
        set_make_as(&set, ENCODING_HT)
        p = listpack_first(pack)
        while p != NULL:
            listpack_get(p, &element)
            set_add_element(&set, &element)
            p = listpack_next(p)
        listpack_free(pool, pack)
        keep_set(decoded, &set)
    return True


cdef inline bint decode_any(Store *store, uint32_t database, uint8_t type, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    if type == RDB_SET:
        return decode_set(store, database, reader, decoded)
    if type == RDB_SET_INTSET:
        return decode_set_intset(store, database, reader, decoded)
    return decode_set_listpack(store, database, reader, decoded)


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Decoded decoded
    decoded.value = NULL
    decoded.encoding = ENCODING_LISTPACK
    return decode_result(decoder, TYPE_SET, &decoded, decode_any(
        <Store *>decoder.store, decoder.database, decoder.rdb_type, <Reader *>decoder.reader,
        &decoded))


cdef void skip(uint8_t type, Reader *reader) noexcept nogil:
    skip_strings(reader, read_claim(reader) if type == RDB_SET else 1, 1)


cdef bint decode_piece(Decoder *decoder, Growing *growing) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef Decoded *decoded = &growing.decoded
    cdef Set set
    begin_set(<Store *>decoder.store, decoder.database, &set)
    set.encoding = decoded.encoding
    set.value = decoded.value
    if set.value == NULL:
        set_make_as(&set, ENCODING_HT)
    add_members(&set, reader, &growing.left)
    keep_set(decoded, &set)
    return not reader.failed


cdef void log_piece(object log, uint8_t rdb_type, Reader *reader, const void *value,
                    bint is_first) noexcept:
    (<PieceLog>log).add(b"SADD", reader, add_text)


# Inspection

cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef Set set = Set(NULL, NULL, NULL, encoding, <void *>value)
    return set_check(&set)


cdef bytes mix_digest(object ctx, bytes key, bytes digest):
    for member in SetView.open(ctx, key).members():
        digest = add(digest, member)
    return digest


cdef object commands(object ctx, bytes key):
    return with_items(b"SADD", key, zip(scanned(SetView.open(ctx, key).scan)))


cdef DataType hooks
cdef CoreType core
cdef UndoHooks undo
hooks.memory = set_hooks()
hooks.encode = encode
hooks.decode = decode
hooks.check = check
hooks.is_compact = is_compact
hooks.part_count = count_buckets
hooks.encode_part = encode_bucket
core.rdb_type = rdb_type
core.skip = skip
core.digest = mix_digest
core.decode_piece = decode_piece
core.log_piece = log_piece
core.rdb_type_for_70 = rdb_type_for_70
core.commands = commands
core.leading_count = count_items
core.undo = &undo
undo.record = record_dict
undo.revert = revert_dict
register_core_type("set", &hooks, &core, (
    RDB_SET, RDB_SET_INTSET, RDB_SET_LISTPACK,
))
