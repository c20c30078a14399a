"""What several core types share; see common.pxd."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from persistence.rdb.encode cimport RDB_SET, Compression, encode_length, encode_string
from persistence.rdb.hash_ttls cimport RDB_HASH_METADATA, WRITTEN_BASE
from protocol.buffer cimport buffer_append
from protocol.native cimport prefetch
from shards.execution.undo.records cimport Records, UndoRecord, add_record, record_data, record_name
from shards.keyspace.entry cimport Entry, entry_pointer
from shards.keyspace.store cimport Key, Store, store_pool
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport Encoder
from shards.types.dict cimport (
    DICT_SET, Block, Dict, DictItem, DictIterator, dict_count, dict_find, dict_free, dict_hash,
    dict_new, dict_next, dict_place, dict_remove, dict_set, dict_visit,
)
from shards.types.edits cimport EDIT_MEMBER, Edit
from shards.types.field_ttls cimport dict_deadline, dict_set_deadline
from shards.types.kinds cimport (
    ENCODING_INTSET, ENCODING_LISTPACK, ENCODING_LISTPACK_EX, EntryEncoding,
)
from shards.types.listpack cimport Listpack, listpack_first, listpack_next, listpack_text

cdef enum:
    BUCKETS_AHEAD = 4           # whose block is prefetched while one is written

cdef struct Target:             # where dict_visit writes to
    Encoder *encoder
    const Dict *dict


cdef bint is_compact(EntryEncoding encoding, const void *value) noexcept nogil:
    return encoding in (ENCODING_LISTPACK, ENCODING_LISTPACK_EX, ENCODING_INTSET)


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


cdef inline void encode_item(void *context, const DictItem *item) noexcept nogil:
    cdef const Dict *dict = (<Target *>context).dict
    cdef Encoder *encoder = (<Target *>context).encoder
    if encoder.rdb_type == RDB_HASH_METADATA:
        encode_length(encoder.out, <uint64_t>dict_deadline(dict, item.data, item.length))
    encode_string(encoder.out, item.data, item.length, <Compression>encoder.compress)
    if encoder.rdb_type != RDB_SET:
        encode_string(encoder.out, item.value, item.value_length, <Compression>encoder.compress)


cdef void encode_dict(Encoder *encoder, const Dict *dict) noexcept nogil:
    cdef Target target = Target(encoder, dict)
    cdef DictIterator iterator
    cdef DictItem item
    cdef int64_t base = WRITTEN_BASE
    if encoder.rdb_type == RDB_HASH_METADATA:
        buffer_append(encoder.out, &base, 8)
    encode_length(encoder.out, dict_count(dict))
    memset(&iterator, 0, sizeof(iterator))
    while dict_next(dict, &iterator, &item):
        encode_item(&target, &item)


cdef uint64_t count_items(const void *value) noexcept nogil:
    return dict_count(<const Dict *>value)


cdef uint32_t count_buckets(const void *value) noexcept nogil:
    return (<const Dict *>value).buckets


cdef void encode_bucket(Encoder *encoder, const void *value, uint32_t bucket) noexcept nogil:
    cdef const Dict *dict = <const Dict *>value
    cdef const Block *block = dict_place(dict, bucket)[0]
    cdef Target target = Target(encoder, dict)
    if bucket + BUCKETS_AHEAD < dict.buckets:
        prefetch(dict_place(dict, bucket + BUCKETS_AHEAD)[0])
    if block != NULL:
        dict_visit(dict, block, encode_item, &target)


cdef void record_dict(Records *records, const Edit *edit) noexcept nogil:
    cdef const Dict *dict = <const Dict *>edit.structure
    cdef const char *name = <const char *>edit.subject
    cdef size_t n = edit.count
    cdef DictItem item
    memset(&item, 0, sizeof(item))
    cdef bint existed = dict_find(dict, dict_hash(dict, name, n), name, n, &item)
    cdef UndoRecord *record = add_record(
        records, EDIT_MEMBER, existed, name, n, item.value, item.value_length)
    record.numbers[0] = <uint64_t>dict_deadline(dict, name, n)


cdef void revert_dict(Store *store, const Key *key, Entry *entry,
                      const UndoRecord *record) noexcept:
    cdef Pool *pool = store_pool(store, key.database)
    cdef Dict *dict = <Dict *>entry_pointer(entry)
    cdef const char *name = record_name(record)
    cdef size_t n = record.name_length
    cdef uint64_t hash = dict_hash(dict, name, n)
    if record.existed:
        dict_set(pool, dict, hash, name, n, record_data(record), record.data_length)
    else:
        dict_remove(pool, dict, hash, name, n)
    dict_set_deadline(pool, &store.zset_rules, dict, name, n, <int64_t>record.numbers[0])
