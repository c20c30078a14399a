"""Changes of large collections that can be taken back; the contract is in reversals.pxd."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc
from libc.string cimport memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport parse_int64
from shards.keyspace.entry cimport (
    ENCODING_HT, ENCODING_QUICKLIST, ENCODING_SKIPLIST, TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STREAM, TYPE_ZSET, Entry,
    entry_encoding, entry_lru, entry_pointer, entry_set_lru, entry_type,
)
from shards.keyspace.keyspace cimport Key, Store
from shards.keyspace.store cimport (
    store_changing, store_find, store_is_expired, store_pool, store_value_length,
)
from shards.lane.handler cimport Arg, Argv
from shards.memory.allocation cimport pool_alloc, pool_free
from shards.types.hash cimport Hash, HashItem, hash_delete, hash_get, hash_set
from shards.types.list cimport List, list_count, list_grow, list_peek, list_pop, list_push
from shards.types.listpack cimport Element, element_text
from shards.types.quicklist cimport Quicklist
from shards.types.set cimport Set, set_add, set_has, set_remove
from shards.types.stream cimport (
    Stream, stream_end_mark, stream_mark, stream_rewind, stream_would_trim,
)
from shards.types.zset cimport SortedSet, sorted_add, sorted_find, sorted_remove
from shards.views.hash cimport hash_load, hash_store
from shards.views.list cimport list_keep, list_of
from shards.views.set cimport set_load, set_save
from shards.views.zset cimport sorted_keep, sorted_of

cdef enum:
    NODES_MIN = 3               # of a list: so many that it stays a quicklist when an element goes
    DIGITS_MAX = 24

cdef dict WAYS = {
    **dict.fromkeys((
        "ZADD", "ZINCRBY", "ZREM", "GEOADD", "SADD", "SREM",
        "HSET", "HMSET", "HSETNX", "HDEL", "HINCRBY", "HINCRBYFLOAT",
    ), WAY_MEMBERS),
    "LPUSH": WAY_PUSH_HEAD, "LPUSHX": WAY_PUSH_HEAD, "RPUSH": WAY_PUSH_TAIL, "RPUSHX": WAY_PUSH_TAIL,
    "LPOP": WAY_POP_HEAD, "RPOP": WAY_POP_TAIL, "RPOPLPUSH": WAY_ROTATE, "LMOVE": WAY_MOVE,
    "XADD": WAY_APPEND, "XTRIM": WAY_TRIM,
}

cdef struct Member:             # of a collection before the command; its bytes and its value follow
    size_t length
    size_t value_length
    double score
    bint there


cdef struct Collection:         # one of these, by the type of its entry
    SortedSet sorted
    Hash hash
    Set set


cdef uint8_t *new_ways(object table) except NULL:
    cdef uint8_t *ways = <uint8_t *>calloc(len(table) + 1, sizeof(uint8_t))
    if ways == NULL:
        raise MemoryError
    for name, way in WAYS.items():
        if name in table:
            ways[table[name].id] = way
    return ways


cdef Reversal *keep(Store *store, const Entry *entry, Way way, const char *elements, size_t n) noexcept nogil:
    cdef Reversal *reversal = <Reversal *>pool_alloc(&store.kept, sizeof(Reversal) + n)
    memset(reversal, 0, sizeof(Reversal))
    reversal.way = way
    reversal.lru = entry_lru(entry)
    reversal.bytes = n
    if n:
        memcpy(reversal + 1, elements, n)
    return reversal


cdef void load(Store *store, const Key *key, const Entry *entry, Collection *into) noexcept:
    if entry_type(entry) == TYPE_ZSET:
        sorted_of(store, key.database, entry, &into.sorted)
    elif entry_type(entry) == TYPE_HASH:
        hash_load(store, key, entry, &into.hash)
    else:
        set_load(store, key, entry, &into.set)


cdef Reversal *members_of(Store *store, const Key *key, const Entry *entry, const Argv *argv) noexcept:
    """What each argument is of the collection now. O(arguments)"""
    cdef Collection members
    cdef HashItem item
    cdef Member member
    cdef Buffer out
    cdef Reversal *reversal
    cdef const Arg *arg
    cdef uint32_t i
    load(store, key, entry, &members)
    memset(&out, 0, sizeof(out))
    for i in range(2, argv.argc):
        arg = &argv.args[i]
        memset(&member, 0, sizeof(member))
        member.length = arg.length
        if entry_type(entry) == TYPE_ZSET:
            member.there = sorted_find(&members.sorted, arg.data, arg.length, &member.score, NULL)
        elif entry_type(entry) == TYPE_HASH:
            member.there = hash_get(&members.hash, arg.data, arg.length, &item)
            member.value_length = item.value_length if member.there else 0
        else:
            member.there = set_has(&members.set, arg.data, arg.length)
        buffer_append(&out, &member, sizeof(member))
        buffer_append(&out, arg.data, arg.length)
        if member.value_length:
            buffer_append(&out, item.value, item.value_length)
    reversal = keep(store, entry, WAY_MEMBERS, out.data, out.used)
    buffer_free(&out)
    return reversal


cdef void put_members_back(Store *store, const Key *key, Entry *entry, const char *data, size_t n) noexcept:
    cdef Collection members
    cdef Member member
    cdef double score
    cdef const char *end = data + n
    load(store, key, entry, &members)
    while data < end:
        memcpy(&member, data, sizeof(member))
        data += sizeof(member)
        if entry_type(entry) == TYPE_ZSET:
            if member.there:
                sorted_add(&members.sorted, 0, member.score, data, member.length, &score)
            else:
                sorted_remove(&members.sorted, data, member.length)
        elif entry_type(entry) == TYPE_HASH:
            if member.there:
                hash_set(&members.hash, data, member.length, data + member.length, member.value_length)
            else:
                hash_delete(&members.hash, data, member.length)
        elif member.there:
            set_add(&members.set, data, member.length)
        else:
            set_remove(&members.set, data, member.length)
        data += member.length + member.value_length
    if entry_type(entry) == TYPE_ZSET:
        sorted_keep(store, key, entry, &members.sorted)
    elif entry_type(entry) == TYPE_HASH:
        hash_store(entry, &members.hash)
    else:
        set_save(entry, &members.set)


cdef Reversal *end_of_list(Store *store, const Key *key, const Entry *entry, Way way) noexcept:
    """How long a list is, and its element at the end that is popped."""
    cdef List list
    cdef Element element
    cdef char digits[DIGITS_MAX]
    cdef const char *data = NULL
    cdef size_t n = 0
    cdef Reversal *reversal
    list_of(store, key.database, entry, &list)
    if way == WAY_POP_HEAD or way == WAY_POP_TAIL:
        list_peek(&list, way == WAY_POP_TAIL, &element)
        data = element_text(&element, digits, &n)
    reversal = keep(store, entry, way, data, n)
    reversal.length = list_count(&list)
    return reversal


cdef Reversal *reversal_new(Store *store, const Key *key, Way way, const Argv *argv, bint *unchanged) noexcept:
    cdef const Entry *entry = store_find(store, key)
    cdef Reversal *reversal
    cdef const Stream *stream
    cdef int64_t length
    unchanged[0] = False
    if entry == NULL or store_is_expired(store, entry):
        return NULL
    if way == WAY_MEMBERS:
        if (entry_encoding(entry) != ENCODING_SKIPLIST and entry_encoding(entry) != ENCODING_HT
                or store_value_length(store, entry) <= argv.argc):
            return NULL
        return members_of(store, key, entry, argv)
    if way <= WAY_POP_TAIL:
        if (entry_type(entry) != TYPE_LIST or entry_encoding(entry) != ENCODING_QUICKLIST
                or (<const Quicklist *>entry_pointer(entry)).nodes < NODES_MIN):
            return NULL
        return end_of_list(store, key, entry, way)
    if entry_type(entry) != TYPE_STREAM:
        return NULL
    stream = <const Stream *>entry_pointer(entry)
    if way == WAY_APPEND:
        if stream.length == 0 or argv.argc < 5 or argv.args[2].length == 0 \
                or argv.args[2].data[0] != c"*" and not c"0" <= argv.args[2].data[0] <= c"9":
            return NULL                 # it has options
        reversal = keep(store, entry, way, NULL, 0)
        stream_mark(&store.kept, stream, &reversal.mark)
        return reversal
    unchanged[0] = (
        argv.argc == 5 and argv.args[2].length == 6 and argv.args[2].data[0] | 0x20 == c"m"
        and argv.args[2].data[1] | 0x20 == c"a" and argv.args[3].length == 1 and argv.args[3].data[0] == c"~"
        and parse_int64(argv.args[4].data, argv.args[4].length, &length) and length >= 0
        and not stream_would_trim(stream, <uint64_t>length)
    )
    return NULL


cdef void reversal_use(Store *store, const Key *key, Reversal *reversal) noexcept:
    cdef Entry *entry = store_find(store, key)
    cdef const char *elements = <const char *>(reversal + 1)
    cdef List list
    assert entry != NULL
    store_changing(store, key)
    if reversal.way == WAY_MEMBERS:
        put_members_back(store, key, entry, elements, reversal.bytes)
    elif reversal.way == WAY_APPEND:
        stream_rewind(store_pool(store, key.database), <Stream *>entry_pointer(entry), &reversal.mark)
    else:
        list_of(store, key.database, entry, &list)
        while list_count(&list) > reversal.length:
            list_pop(&list, reversal.way == WAY_PUSH_TAIL)
        if list_count(&list) < reversal.length:
            list_grow(&list, reversal.bytes, 1)
            list_push(&list, elements, reversal.bytes, reversal.way == WAY_POP_TAIL)
        list_keep(store, key, entry, &list)
    entry_set_lru(entry, reversal.lru)


cdef void reversal_free(Store *store, Reversal *reversal) noexcept nogil:
    if reversal.way == WAY_APPEND:
        stream_end_mark(&store.kept, &reversal.mark)
    pool_free(&store.kept, reversal)
