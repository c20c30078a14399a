"""The list type: RDB formats, parts, undo records and checks."""

from libc.stdint cimport INT32_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy

from persistence.migration.piece_log cimport NUMBER_BYTES_MAX, PieceLog, Words, add_text, add_word
from persistence.rdb.core_types cimport CoreType, decode_result, register_core_type
from persistence.rdb.decoded cimport Decoded, Growing
from persistence.rdb.encode cimport (
    NODE_PACKED, NODE_PLAIN, RDB_LIST, RDB_LIST_QUICKLIST, RDB_LIST_QUICKLIST_2, RDB_LIST_ZIPLIST,
    Compression, encode_compressed, encode_length, encode_pack, encode_string,
)
from persistence.rdb.packs cimport Zip, read_pack, zip_next, zip_open
from persistence.rdb.reader cimport (
    Reader, Text, has_input, is_dry_run, read_claim, read_length, read_string, text_free,
    text_of_integer,
)
from persistence.rdb.skip cimport skip_string
from protocol.buffer cimport Buffer
from shards.type_hooks.common cimport is_compact, is_missing, is_whole
from shards.execution.undo.elements cimport UndoHooks
from shards.execution.undo.records cimport Records, UndoRecord, add_record, record_data
from shards.keyspace.entry cimport Entry
from shards.keyspace.store cimport Key, Store, store_pool
from shards.memory.allocation cimport Pool, pool_alloc
from shards.types.datatype cimport DataType, Decoder, Encoder
from shards.types.edits cimport EDIT_INSERT, EDIT_REMOVE, Edit
from shards.types.idtree cimport Id
from shards.types.kinds cimport ENCODING_LISTPACK, ENCODING_QUICKLIST, TYPE_LIST, EntryEncoding
from shards.types.list cimport (
    List, ListWalk, list_count, list_delete_range, list_hooks, list_push, list_seek, list_was_made,
    walk_insert,
)
from shards.types.listpack cimport (
    Element, Listpack, element_text, listpack_first, listpack_free, listpack_next, listpack_text,
    listpack_validate,
)
from shards.types.quicklist cimport (
    Compressed, ListCursor, ListRules, Quicklist, QuicklistNode, cursor_close, cursor_get,
    cursor_next, cursor_previous, quicklist_append_pack, quicklist_append_plain, quicklist_new,
    quicklist_push, quicklist_seek,
)
from shards.views.list cimport list_of, list_rules

from shards.type_hooks.rewriting import in_order, with_items
from shards.inspect.digest_parts import mix
from shards.types.quicklist import check_quicklist
from shards.views.list import ListView

cdef enum:
    SEEK_COST = 64              # passing one list node takes as long as copying this many bytes


# Encoding

cdef uint8_t rdb_type(EntryEncoding encoding, const void *value) noexcept nogil:
    return RDB_LIST_QUICKLIST_2


cdef void encode_list_node(Buffer *out, const QuicklistNode *node,
                           Compression compress) noexcept nogil:
    cdef const Compressed *packed
    encode_length(out, NODE_PLAIN if node.plain else NODE_PACKED)
    if node.compressed:
        packed = <const Compressed *>node.data
        encode_compressed(out, packed + 1, packed.bytes, node.bytes)
    else:
        encode_string(out, node.data, node.bytes, compress)


cdef void encode(Encoder *encoder, const void *value) noexcept nogil:
    cdef Compression compress = <Compression>encoder.compress
    cdef const QuicklistNode *node
    if encoder.encoding == ENCODING_LISTPACK:
        encode_length(encoder.out, 1)
        encode_length(encoder.out, NODE_PACKED)
        encode_pack(encoder.out, value, compress)
        return
    encode_length(encoder.out, (<const Quicklist *>value).nodes)
    node = (<const Quicklist *>value).head
    while node != NULL:
        encode_list_node(encoder.out, node, compress)
        node = node.next


cdef uint64_t leading_count(const void *value) noexcept nogil:
    return (<const Quicklist *>value).nodes


cdef uint32_t part_count(const void *value) noexcept nogil:
    return <uint32_t>leading_count(value)


cdef void list_nodes(const void *value, void **nodes, Id *ids) noexcept nogil:
    cdef QuicklistNode *node = (<Quicklist *>value).head
    while node != NULL:
        nodes[0] = node
        nodes += 1
        node = node.next


cdef void encode_node(Encoder *encoder, const void *node, const Id *id) noexcept nogil:
    encode_list_node(encoder.out, <const QuicklistNode *>node, <Compression>encoder.compress)


# Decoding

cdef inline bint stores_more(const Quicklist *list, const Reader *reader) noexcept nogil:
    """A dry run keeps one node, which shows that the list is not empty."""
    return list.count == 0 or not is_dry_run(reader)


cdef bint add_node(Pool *pool, Quicklist *list, Reader *reader, uint64_t container,
                   bint ziplist) noexcept nogil:
    cdef Text text
    cdef Listpack *pack
    cdef void *plain
    cdef uint64_t count
    if container == NODE_PLAIN:
        if not read_string(reader, &text):
            return False
        if text.n and stores_more(list, reader):
            plain = pool_alloc(pool, text.n)
            memcpy(plain, text.data, text.n)
            quicklist_append_plain(pool, list, plain, text.n)
        text_free(&text)
        return text.n > 0
    pack = read_pack(pool, reader, ziplist, &count)
    if pack == NULL:
        return False
    if count and stores_more(list, reader):
        quicklist_append_pack(pool, list, pack)
    else:
        listpack_free(pool, pack)       # Redis passes over empty nodes, too
    return True


cdef void add_nodes(Pool *pool, Quicklist *list, const ListRules *rules, uint8_t type,
                    Reader *reader, uint64_t *left) noexcept nogil:
    cdef Text text
    cdef uint64_t container = NODE_PACKED
    while left[0] and not reader.failed and has_input(reader, 1):
        left[0] -= 1
        if type == RDB_LIST:
            if read_string(reader, &text):
                if stores_more(list, reader):
                    quicklist_push(pool, list, rules, <const char *>text.data, text.n, True)
                text_free(&text)
            continue
        if type == RDB_LIST_QUICKLIST_2:
            container = read_length(reader)
        if container != NODE_PACKED and container != NODE_PLAIN:
            reader.failed = True
        elif not add_node(pool, list, reader, container, type == RDB_LIST_QUICKLIST):
            reader.failed = True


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


cdef inline bint decode_any(Store *store, uint32_t database, uint8_t type, Reader *reader,
                            Decoded *decoded) noexcept nogil:
    if type == RDB_LIST_ZIPLIST:
        return decode_list_ziplist(store, database, reader, decoded)
    return decode_list(store, database, type, reader, decoded)


cdef void *decode(Decoder *decoder) except? NULL:
    cdef Decoded decoded
    decoded.value = NULL
    decoded.encoding = ENCODING_LISTPACK
    return decode_result(decoder, TYPE_LIST, &decoded, decode_any(
        <Store *>decoder.store, decoder.database, decoder.rdb_type, <Reader *>decoder.reader,
        &decoded))


cdef void skip(uint8_t type, Reader *reader) noexcept nogil:
    cdef uint64_t count = 1 if type == RDB_LIST_ZIPLIST else read_claim(reader)
    while count and not reader.failed:
        count -= 1
        if type == RDB_LIST_QUICKLIST_2:
            read_length(reader)
        skip_string(reader)


cdef bint decode_piece(Decoder *decoder, Growing *growing) noexcept nogil:
    cdef Reader *reader = <Reader *>decoder.reader
    cdef Decoded *decoded = &growing.decoded
    if decoded.value == NULL:
        decoded.encoding = ENCODING_QUICKLIST
        decoded.value = quicklist_new(decoder.pool, reader.rules)
    add_nodes(decoder.pool, <Quicklist *>decoded.value, reader.rules, decoder.rdb_type, reader,
              &growing.left)
    return not reader.failed


cdef bint add_elements(Words *words, Reader *reader) noexcept nogil:
    """What is in a node of a list."""
    cdef uint64_t container = read_length(reader)
    cdef const uint8_t *p
    cdef const char *data
    cdef char digits[NUMBER_BYTES_MAX]
    cdef size_t n = 0
    cdef Text text
    if container == NODE_PLAIN:
        return add_text(words, reader)
    if not read_string(reader, &text):
        return False
    p = listpack_first(<Listpack *>text.data)
    while p != NULL:
        data = listpack_text(p, digits, &n)
        add_word(words, data, n)
        p = listpack_next(p)
    text_free(&text)
    return True


cdef void log_piece(object log, uint8_t rdb_type, Reader *reader, const void *value,
                    bint is_first) noexcept:
    (<PieceLog>log).add(b"RPUSH", reader, add_elements)


# Rollback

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


cdef void record_edit(Records *records, const Edit *edit) noexcept nogil:
    cdef Quicklist *list = <Quicklist *>edit.structure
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


cdef void revert_edit(Store *store, const Key *key, Entry *entry,
                      const UndoRecord *record) noexcept:
    cdef List list
    list_of(store, key.database, entry, &list)
    revert_list(&list, record)


# Inspection

cdef int check(EntryEncoding encoding, const void *value) except -1:
    cdef uint64_t count = 0
    if encoding == ENCODING_QUICKLIST:
        check_quicklist(<size_t>value)
    elif not listpack_validate(<const uint8_t *>value, (<Listpack *>value).bytes, True, &count):
        raise AssertionError("a list's listpack is invalid")
    return 0


cdef bytes mix_digest(object ctx, bytes key, bytes digest):
    for element in ListView.open(ctx, key).range(0, -1):
        digest = mix(digest, element)
    return digest


cdef object commands(object ctx, bytes key):
    view = ListView.open(ctx, key)
    return with_items(b"RPUSH", key, zip(in_order(view.range, len(view))))


cdef DataType hooks
cdef CoreType core
cdef UndoHooks undo
hooks.memory = list_hooks()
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
core.leading_count = leading_count
core.is_ordered = True
core.list_nodes = list_nodes
core.encode_node = encode_node
core.undo = &undo
undo.record = record_edit
undo.revert = revert_edit
register_core_type("list", &hooks, &core, (
    RDB_LIST, RDB_LIST_ZIPLIST, RDB_LIST_QUICKLIST, RDB_LIST_QUICKLIST_2,
))
