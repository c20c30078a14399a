"""The hash type: RDB formats and checks. Its parts and undo records are a hash table's."""

from libc.stdint cimport UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.migration.piece_log cimport PieceLog, Words, add_text, log_words
from persistence.rdb.core_types cimport CoreType, decode_result, register_core_type
from persistence.rdb.decode_hash_ttls cimport add_timed_fields, decode_hash_ttls
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.dialect cimport RDB_HASH_VALKEY
from persistence.rdb.encode cimport (
    RDB_HASH, RDB_HASH_LISTPACK, RDB_HASH_ZIPLIST, RDB_HASH_ZIPMAP, Compression, encode_pack,
)
from persistence.rdb.hash_ttls cimport (
    RDB_HASH_LISTPACK_EX, RDB_HASH_LISTPACK_EX_RC, RDB_HASH_METADATA, RDB_HASH_METADATA_RC,
    WRITTEN_BASE, has_base, has_field_ttls, is_listpack_ex,
)
from persistence.rdb.packs cimport ZIP_END, ZIP_LONG, read_pack, zipmap_string
from persistence.rdb.reader cimport (
    Reader, Text, has_input, read_claim, read_length, read_string, stores_member, take, text_free,
)
from persistence.rdb.skip cimport skip_string, skip_strings
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.type_hooks.common cimport (
    count_buckets, count_items, encode_bucket, encode_dict, has_repeats, is_compact, is_missing,
    is_whole, record_dict, revert_dict,
)
from shards.execution.undo.elements cimport UndoHooks
from shards.keyspace.store cimport Store, store_pool
from shards.lane.effects cimport log_argument, log_done, log_number
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.dict cimport Dict
from shards.types.field_ttls cimport earliest_deadline, repack
from shards.types.hash cimport (
    Hash, hash_check, hash_hooks, hash_length, hash_make, hash_set, hash_will_grow,
)
from shards.types.kinds cimport (
    ENCODING_HT, ENCODING_LISTPACK, ENCODING_LISTPACK_EX, TYPE_HASH, EntryEncoding,
)
from shards.types.listpack cimport Listpack, listpack_free

from shards.type_hooks.rewriting import scanned, with_items
from shards.inspect.digest_parts import EMPTY, add, mix
from shards.views.hash import HashView


# Encoding

cdef uint8_t rdb_type(EntryEncoding encoding, const void *value) noexcept nogil:
    if earliest_deadline(encoding, value):
        return RDB_HASH_METADATA if encoding == ENCODING_HT else RDB_HASH_LISTPACK_EX
    return RDB_HASH if encoding == ENCODING_HT else RDB_HASH_LISTPACK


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


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef Compression compress = <Compression>encoder.compress
    if encoder.encoding == ENCODING_LISTPACK:
        encode_pack(encoder.out, value, compress)
    elif encoder.encoding == ENCODING_LISTPACK_EX:
        encode_triples(encoder.out, <Listpack *>value, compress)
    else:
        encode_dict(encoder, <const Dict *>value)


# Decoding

cdef void begin_hash(Store *store, uint32_t database, Hash *hash) noexcept nogil:
    hash.pool = store_pool(store, database)
    hash.limits = &store.limits
    hash.rules = &store.dict_rules
    hash.deadline_rules = &store.zset_rules
    hash.now_ms = 0


cdef bint add_pair(Hash *hash, const Text *field, const Text *value) noexcept nogil:
    """False: the field is there already."""
    hash_will_grow(hash, hash_length(hash) + 1, max(field.n, value.n), field.n + value.n + 24)
    return hash_set(hash, <const char *>field.data, field.n, <const char *>value.data, value.n)


cdef void add_pairs(Hash *hash, Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text field, value
    while left[0] and has_input(reader, 1) and read_string(reader, &field):
        if read_string(reader, &value):
            if stores_member(reader, &field) and not add_pair(hash, &field, &value):
                reader.failed = True
            text_free(&value)
        text_free(&field)
        left[0] -= 1


cdef bint decode_hash(Store *store, uint32_t database, Reader *reader,
                      Decoded *decoded) noexcept nogil:
    cdef Hash hash
    cdef uint64_t count = read_length(reader)
    if is_missing(reader, count):
        return False
    begin_hash(store, database, &hash)
    hash_make(&hash)
    hash_will_grow(&hash, UINT64_MAX if reader.exact else count, 0, 0)
    add_pairs(&hash, reader, &count)
    decoded.encoding = hash.encoding
    decoded.value = hash.value
    return is_whole(reader, count)


cdef bint decode_timed_hash(Store *store, uint32_t database, uint8_t type, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    cdef Hash hash
    begin_hash(store, database, &hash)
    hash_make(&hash)
    cdef bint valid = decode_hash_ttls(&hash, type, reader)
    decoded.encoding = hash.encoding
    decoded.value = hash.value
    return valid


cdef bint decode_hash_zipmap(Store *store, uint32_t database, Reader *reader,
                             Decoded *decoded) noexcept nogil:
    cdef Hash hash
    cdef Text text, field, value
    cdef Reader inner
    cdef uint64_t count = 0
    cdef const uint8_t *head
    if not read_string(reader, &text):
        return False
    inner.p = text.data
    inner.end = text.data + text.n
    inner.failed = False
    inner.exact = False
    inner.feed = NULL
    begin_hash(store, database, &hash)
    hash_make(&hash)
    head = take(&inner, 1)
    if text.n == 0 or text.data[text.n - 1] != ZIP_END:
        inner.failed = True
    while not inner.failed and inner.p < inner.end and inner.p[0] != ZIP_END:
        if zipmap_string(&inner, &field, False) and zipmap_string(&inner, &value, True):
            if not add_pair(&hash, &field, &value):
                inner.failed = True
            count += 1
    # The mark is the last byte, and up to 253 pairs are counted.
    if not inner.failed and (inner.p != inner.end - 1 or (head[0] < ZIP_LONG and head[0] != count)):
        inner.failed = True
    text_free(&text)
    decoded.encoding = hash.encoding
    decoded.value = hash.value
    return not inner.failed and not is_missing(reader, count)


cdef bint decode_hash_pack(Store *store, uint32_t database, bint ziplist, Reader *reader,
                           Decoded *decoded) noexcept nogil:
    cdef Hash hash
    cdef uint64_t count
    cdef Listpack *pack
    begin_hash(store, database, &hash)
    pack = read_pack(hash.pool, reader, ziplist, &count)
    if pack == NULL:
        return False
    if is_missing(reader, count) or count & 1 or (
            not reader.exact and has_repeats(store, pack, True)):
        listpack_free(hash.pool, pack)
        return False
    hash.encoding = ENCODING_LISTPACK
    hash.value = pack
    if not reader.exact:
        hash_will_grow(&hash, count // 2, 0, 0)
    decoded.encoding = hash.encoding
    decoded.value = hash.value
    return True


cdef inline bint decode_any(Store *store, uint32_t database, uint8_t type, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    if type == RDB_HASH:
        return decode_hash(store, database, reader, decoded)
    if has_field_ttls(type):
        return decode_timed_hash(store, database, type, reader, decoded)
    if type == RDB_HASH_ZIPMAP:
        return decode_hash_zipmap(store, database, reader, decoded)
    return decode_hash_pack(store, database, type == RDB_HASH_ZIPLIST, reader, decoded)


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Decoded decoded
    decoded.value = NULL
    decoded.encoding = ENCODING_LISTPACK
    return decode_result(decoder, TYPE_HASH, &decoded, decode_any(
        <Store *>decoder.store, decoder.database, decoder.rdb_type, <Reader *>decoder.reader,
        &decoded))


cdef void skip_timed_hash(uint8_t type, Reader *reader) noexcept nogil:
    if has_base(type):
        take(reader, 8)
    if is_listpack_ex(type):
        skip_string(reader)
        return
    cdef uint64_t count = read_claim(reader)
    while count and not reader.failed:
        count -= 1
        if type != RDB_HASH_VALKEY:
            read_length(reader)
        skip_strings(reader, 1, 2)
        if type == RDB_HASH_VALKEY:
            take(reader, 8)


cdef void skip(uint8_t type, Reader *reader) noexcept nogil:
    if has_field_ttls(type):
        skip_timed_hash(type, reader)
    elif type == RDB_HASH:
        skip_strings(reader, read_claim(reader), 2)
    else:
        skip_string(reader)


cdef bint decode_piece(Decoder *decoder, Growing *growing) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef Decoded *decoded = &growing.decoded
    cdef Hash hash
    begin_hash(<Store *>decoder.store, decoder.database, &hash)
    hash.encoding = decoded.encoding
    hash.value = decoded.value
    if hash.value == NULL:
        hash_make(&hash)
        hash_will_grow(&hash, UINT64_MAX, 0, 0)
    if decoder.rdb_type == RDB_HASH:
        add_pairs(&hash, reader, &growing.left)
    else:
        add_timed_fields(&hash, decoder.rdb_type, WRITTEN_BASE, reader, &growing.left)
    decoded.encoding = hash.encoding
    decoded.value = hash.value
    return not reader.failed


cdef void log_timed_fields(PieceLog log, Reader *reader) noexcept:
    """One HSET or HSETEX for each field of a hash with TTLs."""
    cdef Store *store = log.keyspace.store
    cdef uint64_t deadline
    cdef Words pair
    memset(&pair, 0, sizeof(pair))
    while reader.p < reader.end:
        deadline = read_length(reader)
        pair.text.used = 0
        if not add_text(&pair, reader) or not add_text(&pair, reader):
            break
        if deadline:
            log.begin(8, b"HSETEX")
            log_argument(store, b"PXAT", 4)
            log_number(store, <int64_t>deadline)
            log_argument(store, b"FIELDS", 6)
            log_number(store, 1)
        else:
            log.begin(4, b"HSET")
        log_words(store, &pair)
        log_done(store)
    buffer_free(&pair.text)


cdef void log_piece(object log, uint8_t rdb_type, Reader *reader, const void *value,
                    bint is_first) noexcept:
    if rdb_type == RDB_HASH_METADATA:
        log_timed_fields(<PieceLog>log, reader)
    else:
        (<PieceLog>log).add(b"HSET", reader, add_text)


# Inspection

cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef Hash hash = Hash(NULL, NULL, NULL, NULL, 0, encoding, <void *>value)
    return hash_check(&hash)


cdef bytes mix_digest(object ctx, bytes key, bytes digest):
    view = HashView.open(ctx, key)
    timed = view.has_deadlines
    for field, value in view.items():
        pair = mix(mix(EMPTY, field), value)
        if timed and view.deadline(field):
            pair = add(pair, b"!!hexpire!!")
        digest = add(digest, pair)
    return digest


def field_commands(view, bytes key):
    yield from with_items(b"HMSET", key, scanned(view.scan))
    for field, _ in scanned(view.scan) if view.has_deadlines else ():
        if deadline := view.deadline(field):
            yield b"HPEXPIREAT", key, b"%d" % deadline, b"FIELDS", b"1", field


cdef object commands(object ctx, bytes key):
    return field_commands(HashView.open(ctx, key), key)


cdef DataType hooks
cdef CoreType core
cdef UndoHooks undo
hooks.memory = hash_hooks()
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
core.commands = commands
core.leading_count = count_items
core.undo = &undo
undo.record = record_dict
undo.revert = revert_dict
register_core_type("hash", &hooks, &core, (
    RDB_HASH, RDB_HASH_ZIPMAP, RDB_HASH_ZIPLIST, RDB_HASH_LISTPACK, RDB_HASH_METADATA_RC,
    RDB_HASH_LISTPACK_EX_RC, RDB_HASH_METADATA, RDB_HASH_LISTPACK_EX, RDB_HASH_VALKEY,
))
