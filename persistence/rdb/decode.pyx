"""Reading values in Redis's RDB formats; the contract is in decode.pxd."""

import logging

from libc.math cimport INFINITY
from libc.stdint cimport INT32_MAX, INT64_MAX, UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport strtod
from libc.string cimport memcpy, memset

from persistence.rdb.decode_hash_ttls cimport add_timed_fields, decode_hash_ttls
from persistence.rdb.decode_stream cimport decode_stream, decode_stream_piece
from persistence.rdb.decoded cimport Decoded, Growing, type_of
from persistence.rdb.encode cimport (
    NODE_PACKED, NODE_PLAIN, RDB_HASH, RDB_HASH_LISTPACK, RDB_HASH_ZIPLIST, RDB_HASH_ZIPMAP,
    RDB_LIST, RDB_LIST_QUICKLIST, RDB_LIST_QUICKLIST_2, RDB_LIST_ZIPLIST, RDB_SET, RDB_SET_INTSET,
    RDB_SET_LISTPACK, RDB_STREAM_LISTPACKS_3, RDB_ZSET, RDB_ZSET_2, RDB_ZSET_LISTPACK,
    RDB_ZSET_ZIPLIST,
)
from persistence.rdb.hash_ttls cimport RDB_HASH_METADATA, WRITTEN_BASE, has_field_ttls
from persistence.rdb.module_format cimport MODULE_END, RDB_MODULE
from persistence.rdb.packs cimport (
    ZIP_END, ZIP_LONG, Zip, read_pack, zip_next, zip_open, zipmap_string,
)
from persistence.rdb.reader cimport (
    SCORE_TEXT_MAX, Reader, Text, read_double_text, read_length, read_string, take, text_free,
    text_of_integer,
)
from persistence.rdb.skip cimport read_module_id
from protocol.native cimport compare_bytes, load64
from shards.keyspace.store cimport Store, store_pool
from shards.memory.allocation cimport Pool, pool_alloc
from shards.types.datatype cimport ENCODING_MODULE, Decoder
from shards.types.dict cimport DICT_SET, Dict, dict_free, dict_hash, dict_new, dict_set
from shards.types.hash cimport Hash, hash_length, hash_make, hash_set, hash_will_grow
from shards.types.intset cimport Intset, intset_from, intset_get, intset_validate
from shards.types.kinds cimport (
    ENCODING_HT, ENCODING_INTSET, ENCODING_LISTPACK, ENCODING_QUICKLIST, TYPE_LIST, TYPE_STRING,
)
from shards.types.list cimport list_was_made
from shards.types.listpack cimport (
    Element, Listpack, listpack_first, listpack_free, listpack_get, listpack_next, listpack_text,
)
from shards.types.quicklist cimport (
    ListRules, Quicklist, quicklist_append_pack, quicklist_append_plain, quicklist_new,
    quicklist_push,
)
from shards.types.registry cimport data_types, load_type
from shards.types.set cimport Set, set_add, set_add_element, set_make_as
from shards.types.zset cimport ADD_INSERTED, SortedSet, sorted_add, sorted_expect, sorted_new
from shards.views.list cimport list_rules


cdef bint has_repeats(Store *store, Listpack *pack, bint pairs) noexcept nogil:
    """Whether members, or the firsts of pairs, are repeated. O(n)"""
    cdef Pool pool
    cdef uint64_t total = 0
    cdef Dict *seen
    cdef uint8_t *p = listpack_first(pack)
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    cdef bint repeated = False
    pool.bytes = 0
    pool.total = &total
    pool.node_hook = NULL
    seen = dict_new(&pool, &store.dict_rules, DICT_SET)
    while p != NULL and not repeated:
        data = listpack_text(p, scratch, &n)
        repeated = not dict_set(&pool, seen, dict_hash(seen, data, n), data, n, NULL, 0)
        p = listpack_next(p)
        if pairs and p != NULL:
            p = listpack_next(p)
    dict_free(&pool, seen)
    return repeated


cdef void begin_set(Store *store, uint32_t database, Set *set) noexcept nogil:
    set.pool = store_pool(store, database)
    set.limits = &store.limits
    set.rules = &store.dict_rules


cdef void keep_set(Decoded *decoded, const Set *set) noexcept nogil:
    decoded.encoding = set.encoding
    decoded.value = set.value


cdef inline bint is_missing(Reader *reader, uint64_t count) noexcept nogil:
    """Whether there are no elements to come, or no number of them."""
    reader.empty = not reader.failed and count == 0
    return reader.failed or count == 0


cdef inline bint is_whole(Reader *reader, uint64_t left) noexcept nogil:
    """Whether nothing was wrong, and nothing is left that should have come."""
    if left:
        reader.failed = True
    return not reader.failed


# These four take whole elements, as long as there are bytes, up to `left` of them.

cdef void add_members(Set *set, Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text text
    while left[0] and reader.p < reader.end and read_string(reader, &text):
        if not set_add(set, <const char *>text.data, text.n):
            reader.failed = True
        text_free(&text)
        left[0] -= 1


cdef void add_pairs(Hash *hash, Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text field, value
    while left[0] and reader.p < reader.end and read_string(reader, &field):
        if read_string(reader, &value):
            if not add_pair(hash, &field, &value):
                reader.failed = True
            text_free(&value)
        text_free(&field)
        left[0] -= 1


cdef void add_scored(SortedSet *set, bint binary, Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text member
    cdef const uint8_t *p
    cdef double score = 0, result
    cdef uint64_t bits
    while left[0] and reader.p < reader.end and read_string(reader, &member):
        if binary:
            p = take(reader, 8)
            if p != NULL:
                bits = load64(p)
                memcpy(&score, &bits, 8)
        else:
            score = read_double_text(reader)
        if score != score:
            reader.failed = True
        if not reader.failed and sorted_add(
                set, 0, score, <const char *>member.data, member.n,
                &result) != ADD_INSERTED:
            reader.failed = True
        text_free(&member)
        left[0] -= 1


cdef void add_nodes(Pool *pool, Quicklist *list, const ListRules *rules, uint8_t type,
                    Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text text
    cdef uint64_t container = NODE_PACKED
    while left[0] and not reader.failed and reader.p < reader.end:
        left[0] -= 1
        if type == RDB_LIST:
            if read_string(reader, &text):
                quicklist_push(pool, list, rules, <const char *>text.data, text.n, True)
                text_free(&text)
            continue
        if type == RDB_LIST_QUICKLIST_2:
            container = read_length(reader)
        if container != NODE_PACKED and container != NODE_PLAIN:
            reader.failed = True
        elif not add_node(pool, list, reader, container, type == RDB_LIST_QUICKLIST):
            reader.failed = True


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
    if is_missing(reader, count) or has_repeats(store, pack, False):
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
    if is_missing(reader, count) or count & 1 or has_repeats(store, pack, True):
        listpack_free(hash.pool, pack)
        return False
    hash.encoding = ENCODING_LISTPACK
    hash.value = pack
    if not reader.exact:
        hash_will_grow(&hash, count // 2, 0, 0)
    decoded.encoding = hash.encoding
    decoded.value = hash.value
    return True


cdef void begin_zset(Store *store, uint32_t database, SortedSet *set) noexcept nogil:
    set.pool = store_pool(store, database)
    set.rules = &store.zset_rules
    set.entries_max = store.limits.zset_max_listpack_entries
    set.value_max = store.limits.zset_max_listpack_value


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
    if reader.exact:
        set.entries_max = set.value_max = INT64_MAX
    pack = read_pack(set.pool, reader, ziplist, &count)
    if pack == NULL:
        return False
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


cdef bint add_node(Pool *pool, Quicklist *list, Reader *reader, uint64_t container,
                   bint ziplist) noexcept nogil:
    cdef Text text
    cdef Listpack *pack
    cdef void *plain
    cdef uint64_t count
    if container == NODE_PLAIN:
        if not read_string(reader, &text):
            return False
        if text.n:
            plain = pool_alloc(pool, text.n)
            memcpy(plain, text.data, text.n)
            quicklist_append_plain(pool, list, plain, text.n)
        text_free(&text)
        return text.n > 0
    pack = read_pack(pool, reader, ziplist, &count)
    if pack == NULL:
        return False
    if count:
        quicklist_append_pack(pool, list, pack)
    else:
        listpack_free(pool, pack)       # Redis passes over empty nodes, too
    return True


cdef bint decode_list(Store *store, uint32_t database, uint8_t type, Reader *reader,
                      Decoded *decoded) noexcept nogil:
    cdef Pool *pool = store_pool(store, database)
    cdef ListRules rules
    cdef Quicklist *list
    cdef uint64_t count = read_length(reader)
    if is_missing(reader, count):
        return False
    if reader.rules != NULL:
        rules = reader.rules[0]
    else:
        list_rules(&store.limits, &rules)
    list = quicklist_new(pool, &rules)
    decoded.encoding = ENCODING_QUICKLIST
    decoded.value = list
    add_nodes(pool, list, &rules, type, reader, &count)
    if not is_whole(reader, count) or is_missing(reader, list.count):
        return False
    if reader.rules != NULL:
        return True
    if reader.exact:
        rules.fill = INT32_MAX      # a listpack, however much it was allowed to hold
    list_was_made(pool, &rules, &decoded.encoding, &decoded.value)
    return True


cdef bint decode_list_ziplist(Store *store, uint32_t database, Reader *reader,
                              Decoded *decoded) noexcept nogil:
    cdef Pool *pool = store_pool(store, database)
    cdef ListRules rules
    cdef Quicklist *list
    cdef Text text, number
    cdef Element element
    cdef Zip zip
    if not read_string(reader, &text):
        return False
    list_rules(&store.limits, &rules)
    list = quicklist_new(pool, &rules)
    decoded.encoding = ENCODING_QUICKLIST
    decoded.value = list
    if zip_open(&zip, text.data, text.n):
        while zip_next(&zip, &element):
            if element.data == NULL:
                text_of_integer(&number, element.number)
                quicklist_push(pool, list, &rules, number.digits, number.n, True)
            else:
                quicklist_push(pool, list, &rules, element.data, element.length, True)
    else:
        zip.failed = True
    text_free(&text)
    return not zip.failed and not is_missing(reader, list.count)


cdef bint decode_collection(Store *store, uint32_t database, uint8_t type, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    if type == RDB_SET:
        return decode_set(store, database, reader, decoded)
    if type == RDB_SET_INTSET:
        return decode_set_intset(store, database, reader, decoded)
    if type == RDB_SET_LISTPACK:
        return decode_set_listpack(store, database, reader, decoded)
    if type == RDB_HASH:
        return decode_hash(store, database, reader, decoded)
    if has_field_ttls(type):
        return decode_timed_hash(store, database, type, reader, decoded)
    if type == RDB_HASH_ZIPMAP:
        return decode_hash_zipmap(store, database, reader, decoded)
    if type == RDB_HASH_ZIPLIST or type == RDB_HASH_LISTPACK:
        return decode_hash_pack(store, database, type == RDB_HASH_ZIPLIST, reader, decoded)
    if type == RDB_ZSET or type == RDB_ZSET_2:
        return decode_zset(store, database, type == RDB_ZSET_2, reader, decoded)
    if type == RDB_ZSET_ZIPLIST or type == RDB_ZSET_LISTPACK:
        return decode_zset_pack(store, database, type == RDB_ZSET_ZIPLIST, reader, decoded)
    if type == RDB_LIST_ZIPLIST:
        return decode_list_ziplist(store, database, reader, decoded)
    if decoded.type == TYPE_LIST:
        return decode_list(store, database, type, reader, decoded)
    return decode_stream(store, database, type, reader, decoded)


cdef bint decode_module(Store *store, uint32_t database, Reader *reader,
                        Decoded *decoded) noexcept:
    cdef Decoder decoder
    memset(&decoder, 0, sizeof(decoder))
    if not read_module_id(reader, &decoded.type, &decoder.version):
        return False
    decoder.reader = reader
    decoder.pool = store_pool(store, database)
    decoded.encoding = ENCODING_MODULE
    try:
        load_type(decoded.type)
        decoded.value = data_types()[<int>decoded.type].decode(&decoder)
    except ValueError:
        pass
    except Exception:
        logging.getLogger("shardis").exception("Failed to decode a module value")
    if decoded.value == NULL or read_length(reader) != MODULE_END or reader.failed:
        reader.failed = True
        decoded_free(store, database, decoded)
    return not reader.failed


cdef bint decode_value(Store *store, uint32_t database, uint8_t type, Reader *reader,
                       Decoded *decoded) noexcept:
    memset(decoded, 0, sizeof(Decoded))
    reader.empty = False
    if type == RDB_MODULE:
        return decode_module(store, database, reader, decoded)
    if not type_of(type, &decoded.type):
        return False
    if decoded.type == TYPE_STRING:
        return read_string(reader, &decoded.text)
    if decode_collection(store, database, type, reader, decoded):
        return True
    decoded_free(store, database, decoded)
    return False


cdef void decoded_free(Store *store, uint32_t database, Decoded *decoded) noexcept:
    text_free(&decoded.text)
    if decoded.value != NULL:
        store.types[<int>decoded.type].free(
            store_pool(store, database), decoded.encoding, decoded.value)
        decoded.value = NULL


cdef bint decode_piece(Store *store, uint32_t database, uint8_t type, Reader *reader,
                       Growing *growing) noexcept nogil:
    cdef Decoded *decoded = &growing.decoded
    cdef bint begins = decoded.value == NULL
    cdef Set set
    cdef Hash hash
    cdef SortedSet zset
    if begins:
        growing.left = read_length(reader)
        if reader.failed or growing.left == 0 or not type_of(type, &decoded.type):
            return False
    if type == RDB_SET:
        begin_set(store, database, &set)
        set.encoding = decoded.encoding
        set.value = decoded.value
        if begins:
            set_make_as(&set, ENCODING_HT)
        add_members(&set, reader, &growing.left)
        keep_set(decoded, &set)
    elif type == RDB_HASH or type == RDB_HASH_METADATA:
        begin_hash(store, database, &hash)
        hash.encoding = decoded.encoding
        hash.value = decoded.value
        if begins:
            hash_make(&hash)
            hash_will_grow(&hash, UINT64_MAX, 0, 0)
        if type == RDB_HASH:
            add_pairs(&hash, reader, &growing.left)
        else:
            add_timed_fields(&hash, type, WRITTEN_BASE, reader, &growing.left)
        decoded.encoding = hash.encoding
        decoded.value = hash.value
    elif type == RDB_ZSET_2:
        begin_zset(store, database, &zset)
        zset.encoding = decoded.encoding
        zset.value = decoded.value
        if begins:
            sorted_new(&zset, INT64_MAX, 0)
        add_scored(&zset, True, reader, &growing.left)
        decoded.encoding = zset.encoding
        decoded.value = zset.value
    elif type == RDB_LIST_QUICKLIST_2:
        if begins:
            decoded.encoding = ENCODING_QUICKLIST
            decoded.value = quicklist_new(store_pool(store, database), reader.rules)
        add_nodes(store_pool(store, database), <Quicklist *>decoded.value, reader.rules, type,
                  reader, &growing.left)
    elif type == RDB_STREAM_LISTPACKS_3:
        return decode_stream_piece(store_pool(store, database), growing, reader)
    else:
        return False
    return not reader.failed
