"""Record and revert changes to single elements; see elements.pxd."""

from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memcpy, memset

from shards.execution.undo.records cimport add_record, record_data, record_name
from shards.keyspace.entry cimport Entry, entry_blob, entry_pointer, entry_type
from shards.keyspace.store cimport store_find, store_open_string, store_pool
from shards.memory.allocation cimport Pool
from shards.memory.blob cimport Blob
from shards.types.dict cimport Dict, DictItem, dict_find, dict_hash, dict_remove, dict_set
from shards.types.edits cimport (
    EDIT_BYTES, EDIT_CONSUMER, EDIT_GROUP, EDIT_INSERT, EDIT_MEMBER, EDIT_NODE, EDIT_PENDING,
    EDIT_REMOVE,
)
from shards.types.field_ttls cimport dict_deadline, dict_set_deadline
from shards.types.idtree cimport Id, IdEntry, id_compare, idtree_find
from shards.types.kinds cimport TYPE_LIST, TYPE_STREAM, TYPE_STRING, TYPE_ZSET
from shards.types.list cimport (
    List, ListWalk, list_count, list_delete_range, list_push, list_seek, walk_insert,
)
from shards.types.listpack cimport Element, Listpack, element_text
from shards.types.quicklist cimport (
    ListCursor, Quicklist, QuicklistNode, cursor_close, cursor_get, cursor_next, cursor_previous,
    quicklist_seek,
)
from shards.types.registry cimport data_types
from shards.types.scoretree cimport (
    Node, Zset, ZsetCursor, node_member, zcursor_next, zcursor_node, zset_find, zset_insert,
    zset_remove, zset_seek_rank, zset_update,
)
from shards.types.stream cimport (
    Consumer, Group, Pending, Stream, group_consumer, pending_find, stream_acknowledge,
    stream_add_consumer, stream_add_group, stream_assign, stream_group, stream_remove_consumer,
    stream_remove_group, stream_replace_node,
)
from shards.views.list cimport list_of

cdef enum:
    SEEK_COST = 64              # passing one list node takes as long as copying this many bytes


cdef void record_edit(Records *records, EntryType type, const Edit *edit) noexcept nogil:
    if data_types()[<int>type].revert != NULL:
        add_record(records, edit.kind, True, NULL, 0, edit.subject, edit.count)
    elif type == TYPE_STRING:
        record_bytes(records, <const Blob *>edit.structure, edit)
    elif type == TYPE_LIST:
        record_list(records, <Quicklist *>edit.structure, edit)
    elif type == TYPE_ZSET:
        record_zset(records, <const Zset *>edit.structure, edit)
    elif type != TYPE_STREAM:
        record_dict(records, <const Dict *>edit.structure, <const char *>edit.subject, edit.count)
    elif edit.kind == EDIT_NODE:
        record_node(records, <const Stream *>edit.structure, (<const Id *>edit.subject)[0])
    elif edit.kind == EDIT_GROUP:
        record_group(
            records, <const Stream *>edit.structure, <const char *>edit.subject, edit.count)
    elif edit.kind == EDIT_CONSUMER:
        record_consumer(records, <const Group *>edit.group, <const char *>edit.subject, edit.count)
    else:
        record_pending(records, <const Group *>edit.group, (<const Id *>edit.subject)[0])


cdef void revert_record(Store *store, const Key *key, const UndoRecord *record) noexcept:
    cdef Entry *entry = store_find(store, key)
    cdef EntryType type = entry_type(entry)
    cdef Pool *pool = store_pool(store, key.database)
    cdef void *value = entry_pointer(entry)
    cdef List list
    if data_types()[<int>type].revert != NULL:
        data_types()[<int>type].revert(pool, value, record_data(record), record.data_length)
    elif type == TYPE_STRING:
        revert_bytes(store, key, record)
    elif type == TYPE_LIST:
        list_of(store, key.database, entry, &list)
        revert_list(&list, record)
    elif type == TYPE_ZSET:
        revert_zset(pool, <Zset *>value, record)
    elif type != TYPE_STREAM:
        revert_dict(store, pool, <Dict *>value, record)
    elif record.kind == EDIT_NODE:
        stream_replace_node(pool, <Stream *>value, record.id,
                            <const Listpack *>record_data(record) if record.existed else NULL)
    elif record.kind == EDIT_GROUP:
        revert_group(pool, <Stream *>value, record)
    elif record.kind == EDIT_CONSUMER:
        revert_consumer(pool, <Stream *>value, record)
    else:
        revert_pending(pool, <Stream *>value, record)


# Strings

cdef void record_bytes(Records *records, const Blob *blob, const Edit *edit) noexcept nogil:
    cdef size_t first = min(<size_t>edit.first, blob.length)
    cdef size_t n = min(<size_t>edit.count, blob.length - first)
    cdef UndoRecord *record = add_record(records, EDIT_BYTES, True, NULL, 0, blob.data + first, n)
    record.numbers[0] = first
    record.numbers[1] = blob.length


cdef void revert_bytes(Store *store, const Key *key, const UndoRecord *record) noexcept:
    cdef char *data = store_open_string(store, key, 0, record.numbers[0], record.data_length, False)
    memcpy(data + record.numbers[0], record_data(record), record.data_length)
    entry_blob(store_find(store, key)).length = record.numbers[1]


# Hashes and sets

cdef void record_dict(Records *records, const Dict *dict, const char *name,
                      size_t n) noexcept nogil:
    cdef DictItem item
    memset(&item, 0, sizeof(item))
    cdef bint existed = dict_find(dict, dict_hash(dict, name, n), name, n, &item)
    cdef UndoRecord *record = add_record(
        records, EDIT_MEMBER, existed, name, n, item.value, item.value_length)
    record.numbers[0] = <uint64_t>dict_deadline(dict, name, n)


cdef void revert_dict(Store *store, Pool *pool, Dict *dict,
                      const UndoRecord *record) noexcept nogil:
    cdef const char *name = record_name(record)
    cdef size_t n = record.name_length
    cdef uint64_t hash = dict_hash(dict, name, n)
    if record.existed:
        dict_set(pool, dict, hash, name, n, record_data(record), record.data_length)
    else:
        dict_remove(pool, dict, hash, name, n)
    dict_set_deadline(pool, &store.zset_rules, dict, name, n, <int64_t>record.numbers[0])


# Sorted sets

cdef void record_score(Records *records, const char *name, size_t n,
                       const Node *node) noexcept nogil:
    cdef double score = node.score if node != NULL else 0
    cdef UndoRecord *record = add_record(records, EDIT_MEMBER, node != NULL, name, n, NULL, 0)
    memcpy(record.numbers, &score, sizeof(score))


cdef void record_zset(Records *records, const Zset *zset, const Edit *edit) noexcept nogil:
    cdef const char *name = <const char *>edit.subject
    cdef size_t n = edit.count
    cdef ZsetCursor cursor
    cdef uint64_t _
    if edit.kind == EDIT_MEMBER:
        record_score(records, name, n, zset_find(zset, dict_hash(zset.members, name, n), name, n))
        return
    zset_seek_rank(zset, edit.first, &cursor)
    for _ in range(edit.count):
        name = node_member(zcursor_node(&cursor), &n)
        record_score(records, name, n, zcursor_node(&cursor))
        zcursor_next(&cursor)


cdef void revert_zset(Pool *pool, Zset *zset, const UndoRecord *record) noexcept nogil:
    cdef const char *name = record_name(record)
    cdef uint64_t hash = dict_hash(zset.members, name, record.name_length)
    cdef Node *node = zset_find(zset, hash, name, record.name_length)
    cdef double score
    memcpy(&score, record.numbers, sizeof(score))
    if not record.existed:
        if node != NULL:
            zset_remove(pool, zset, node)
    elif node == NULL:
        zset_insert(pool, zset, hash, score, name, record.name_length)
    else:
        zset_update(pool, zset, node, score)


# Lists

cdef uint64_t cursor_index(Records *records, const ListCursor *cursor) noexcept nogil:
    """O(nodes to the nearer end), which is charged, so that LREM cannot become quadratic."""
    cdef const QuicklistNode *left = cursor.node.previous
    cdef const QuicklistNode *right = cursor.node
    cdef uint64_t before = 0, rest = 0
    while left != NULL and right != NULL:
        before += left.count
        rest += right.count
        left = left.previous
        right = right.next
        records.cost += SEEK_COST
    return (before if left == NULL else cursor.list.count - rest) + cursor.offset


cdef void record_element(Records *records, const ListCursor *cursor, uint64_t index,
                         bint replaced) noexcept nogil:
    cdef Element element
    cdef char digits[24]
    cdef size_t n = 0
    cursor_get(cursor, &element)
    cdef const char *data = element_text(&element, digits, &n)
    add_record(records, EDIT_REMOVE, True, NULL, 0, data, n).numbers[0] = index
    if replaced:
        add_record(records, EDIT_INSERT, False, NULL, 0, NULL, 0).numbers[0] = index


cdef void record_list(Records *records, Quicklist *list, const Edit *edit) noexcept nogil:
    cdef const ListCursor *at = <const ListCursor *>edit.subject
    cdef uint64_t first = edit.first + (cursor_index(records, at) if at != NULL else 0)
    cdef uint64_t i, last = first + edit.count - 1
    cdef ListCursor cursor
    if edit.kind == EDIT_INSERT:
        add_record(records, EDIT_INSERT, False, NULL, 0, NULL, 0).numbers[0] = first
        return
    if at != NULL:
        record_element(records, at, first, edit.kind != EDIT_REMOVE)
        return
    # Record from the end of the list inwards, so that reverting a trim only pushes.
    quicklist_seek(records.pool, list, <int64_t>(last if first else 0), &cursor)
    for i in range(edit.count):
        if i and first:
            cursor_previous(&cursor)
        elif i:
            cursor_next(&cursor)
        record_element(records, &cursor, last - i if first else 0, False)
    cursor_close(&cursor)


cdef void revert_list(List *list, const UndoRecord *record) noexcept nogil:
    cdef uint64_t index = record.numbers[0]
    cdef ListWalk walk
    if not record.existed:
        list_delete_range(list, index, 1)
    elif index == 0 or index == list_count(list):
        list_push(list, record_data(record), record.data_length, index != 0)
    else:
        list_seek(list, <int64_t>index, &walk)
        walk_insert(&walk, False, record_data(record), record.data_length)


# Streams. In the records of consumer groups, the name is the group's and the data the consumer's.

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
