"""Big values as they were; see frozen.pxd."""

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset

from persistence.rdb.encode cimport (
    COMPRESS_NOT, Compression, encode_length, encode_list_node, encode_member, encode_stream_node,
    encode_string,
)
from persistence.rdb.hash_ttls cimport WRITTEN_BASE
from persistence.rdb.rdb cimport RdbWriter, write_label
from protocol.buffer cimport buffer_append, buffer_free
from protocol.native cimport out_of_memory, prefetch
from shards.keyspace.entry cimport entry_blob, entry_encoding, entry_pointer, entry_type
from shards.keyspace.field_index cimport entry_field_deadline
from shards.memory.allocation cimport Pool
from shards.memory.blob cimport BLOB_PART_BYTES, Blob, blob_references, blob_release, blob_retain
from shards.types.dict cimport DICT_HASH, Block, Dict, DictItem, dict_count, dict_place, dict_visit
from shards.types.field_ttls cimport dict_deadline
from shards.types.idtree cimport (
    Id, IdCursor, idcursor_entry, idcursor_next, idtree_count, idtree_seek_first,
)
from shards.types.kinds cimport (
    ENCODING_HT, ENCODING_QUICKLIST, ENCODING_SKIPLIST, TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STREAM,
    TYPE_STRING, TYPE_ZSET,
)
from shards.types.listpack cimport Listpack
from shards.types.quicklist cimport Quicklist, QuicklistNode
from shards.types.scoretree cimport Page, Zset, page_nodes, zset_count, zset_leaves
from shards.types.stream cimport Stream

cdef enum:
    COPIED = 1                  # the tag of a part that is a PartCopy; parts are aligned
    BUCKETS_AHEAD = 4           # whose block is fetched while one is written
    STRING_FACTOR = 32          # a string, which is copied faster, is large from so much more on

cdef struct PartCopy:           # a node of a list, encoded, or bytes of a string; they follow
    size_t length

cdef struct Target:             # where dict_visit writes to
    Buffer *out
    bint values
    const Dict *timed           # whose deadlines are written, or NULL
    Compression compress


cdef void *allocate(size_t size) noexcept nogil:
    cdef void *block = malloc(size)
    if block == NULL:
        out_of_memory(size)
    return block


cdef bint is_large(const Store *store, const Entry *entry, uint64_t bytes_min) noexcept nogil:
    cdef EntryEncoding encoding = entry_encoding(entry)
    cdef const Blob *blob
    if entry_type(entry) == TYPE_STRING:
        blob = entry_blob(entry)
        return blob != NULL and blob.length >= bytes_min * STRING_FACTOR
    if encoding != ENCODING_HT and encoding != ENCODING_SKIPLIST and (
            encoding != ENCODING_QUICKLIST):
        return False
    return store.types[<int>entry_type(entry)].footprint(
        encoding, entry_pointer(entry)) >= bytes_min


# Parts

cdef inline bint is_dict(const Frozen *frozen) noexcept nogil:
    return frozen.type == TYPE_HASH or frozen.type == TYPE_SET


cdef inline bint is_ordered(const Frozen *frozen) noexcept nogil:
    """Whether copied parts have to be written in their places."""
    return frozen.type == TYPE_LIST or frozen.type == TYPE_STREAM


cdef inline uint32_t place_of(const Frozen *frozen, const void *part) noexcept nogil:
    return <uint32_t>((<uint64_t><size_t>part >> 4) * <uint64_t>0x9E3779B97F4A7C15 >> 32) & (
        frozen.mask)


cdef inline void **find_part(const Frozen *frozen, const void *part) noexcept nogil:
    """Where a part is noted that is neither written nor copied; NULL: there is no such."""
    cdef uint32_t place = place_of(frozen, part)
    while frozen.places[place]:
        if frozen.parts[frozen.places[place] - 1] == part:
            return &frozen.parts[frozen.places[place] - 1]
        place = (place + 1) & frozen.mask
    return NULL


cdef void note_places(Frozen *frozen) noexcept nogil:
    """Have the parts found by their addresses."""
    cdef uint32_t size = 8
    cdef uint32_t place, i
    while size < <uint64_t>frozen.count * 2:
        size *= 2
    frozen.mask = size - 1
    frozen.places = <uint32_t *>calloc(size, sizeof(uint32_t))
    if frozen.places == NULL:
        out_of_memory(size * sizeof(uint32_t))
    for i in range(frozen.count):
        place = place_of(frozen, frozen.parts[i])
        while frozen.places[place]:
            place = (place + 1) & frozen.mask
        frozen.places[place] = i + 1


cdef void note_parts(Frozen *frozen) noexcept nogil:
    cdef QuicklistNode *node
    cdef Blob *blob
    cdef IdCursor cursor
    cdef uint32_t i = 0
    if frozen.type == TYPE_STRING:
        blob = <Blob *>frozen.structure
        frozen.length = blob.length
        frozen.count = <uint32_t>((blob.length + BLOB_PART_BYTES - 1) // BLOB_PART_BYTES)
        blob_retain(blob)
        blob.observers += 1
        return
    if is_dict(frozen):
        frozen.count = (<Dict *>frozen.structure).buckets
        frozen.done = <uint64_t *>calloc((<size_t>frozen.count + 63) // 64, sizeof(uint64_t))
        if frozen.done == NULL:
            out_of_memory(frozen.count // 8)
        return
    if frozen.type == TYPE_LIST:
        frozen.count = <uint32_t>(<Quicklist *>frozen.structure).nodes
    elif frozen.type == TYPE_STREAM:
        frozen.count = <uint32_t>idtree_count(&(<Stream *>frozen.structure).nodes)
        frozen.ids = <Id *>allocate((<size_t>frozen.count + 1) * sizeof(Id))
    else:
        frozen.count = zset_leaves(<Zset *>frozen.structure, NULL)
    frozen.parts = <void **>allocate((<size_t>frozen.count + 1) * sizeof(void *))
    if frozen.type == TYPE_LIST:
        node = (<Quicklist *>frozen.structure).head
        while node != NULL:
            frozen.parts[i] = node
            i += 1
            node = node.next
    elif frozen.type == TYPE_STREAM:
        idtree_seek_first(&(<Stream *>frozen.structure).nodes, &cursor)
        while i < frozen.count:
            frozen.ids[i] = idcursor_entry(&cursor).id
            frozen.parts[i] = idcursor_entry(&cursor).value
            idcursor_next(&cursor)
            i += 1
    else:
        zset_leaves(<Zset *>frozen.structure, <Page **>frozen.parts)
    note_places(frozen)
    if frozen.type == TYPE_STREAM and frozen.count:
        copy_part(frozen, &frozen.parts[frozen.count - 1])  # the next entry may move it


cdef inline bint is_done(const Frozen *frozen, uint32_t bucket) noexcept nogil:
    """Whether a bucket of a dict has been written or copied, or was not there."""
    return bucket < frozen.at or bucket >= frozen.count or (
        frozen.done[bucket >> 6] >> (bucket & 63) & 1)


cdef void write_item(void *context, const DictItem *item) noexcept nogil:
    cdef Target *target = <Target *>context
    if target.timed != NULL:
        encode_length(target.out, <uint64_t>dict_deadline(target.timed, item.data, item.length))
    encode_string(target.out, item.data, item.length, target.compress)
    if target.values:
        encode_string(target.out, item.value, item.value_length, target.compress)


cdef void write_bucket(const Frozen *frozen, Buffer *out, uint32_t bucket,
                       Compression compress) noexcept nogil:
    cdef const Dict *dict = <const Dict *>frozen.structure
    cdef const Block *block = dict_place(dict, bucket)[0]
    cdef Target target
    if block == NULL:
        return
    target.out = out
    target.values = dict.kind == DICT_HASH
    target.timed = dict if frozen.timed else NULL
    target.compress = compress
    dict_visit(dict, block, write_item, &target)


cdef void write_part(const Frozen *frozen, Buffer *out, size_t number, const void *part,
                     Compression compress) noexcept nogil:
    cdef const Page *page
    cdef uint32_t i
    if frozen.type == TYPE_STREAM:
        encode_stream_node(out, frozen.ids[number], <const Listpack *>part, compress)
        return
    if frozen.type == TYPE_LIST:
        encode_list_node(out, <const QuicklistNode *>part, compress)
        return
    page = <const Page *>part
    for i in range(page.count):
        prefetch(page_nodes(page)[i])
    i = page.count
    while i:
        i -= 1
        encode_member(out, page_nodes(page)[i], compress)


cdef size_t copy_part(Frozen *frozen, void **place) noexcept nogil:
    """Keep a part as it is now; how many bytes that takes."""
    cdef size_t before = frozen.copied.used
    cdef size_t length
    cdef PartCopy *copy
    # Not compressed, as a command waits.
    write_part(frozen, &frozen.copied, place - frozen.parts, place[0], COMPRESS_NOT)
    length = frozen.copied.used - before
    frozen.copied_bytes += length
    if not is_ordered(frozen):
        place[0] = NULL
        return length
    copy = <PartCopy *>allocate(sizeof(PartCopy) + length)
    copy.length = length
    memcpy(copy + 1, frozen.copied.data, length)
    frozen.copied.used = 0
    place[0] = <void *>(<size_t>copy | COPIED)
    return length


cdef size_t copy_bucket(Frozen *frozen, uint32_t bucket) noexcept nogil:
    cdef size_t before = frozen.copied.used
    frozen.done[bucket >> 6] |= <uint64_t>1 << (bucket & 63)
    write_bucket(frozen, &frozen.copied, bucket, COMPRESS_NOT)
    frozen.copied_bytes += frozen.copied.used - before
    return frozen.copied.used - before


cdef inline size_t stretch_bytes(const Frozen *frozen, uint32_t number) noexcept nogil:
    """How long a part of a string is."""
    cdef size_t left = frozen.length - <size_t>number * BLOB_PART_BYTES
    return left if left < BLOB_PART_BYTES else <size_t>BLOB_PART_BYTES


cdef size_t copy_stretch(Frozen *frozen, uint32_t number) noexcept nogil:
    cdef size_t n
    cdef PartCopy *copy
    if number < frozen.at or number >= frozen.count:
        return 0
    if frozen.parts == NULL:
        frozen.parts = <void **>calloc(frozen.count, sizeof(void *))
        if frozen.parts == NULL:
            out_of_memory(<size_t>frozen.count * sizeof(void *))
    if frozen.parts[number] != NULL:
        return 0
    n = stretch_bytes(frozen, number)
    copy = <PartCopy *>allocate(sizeof(PartCopy) + n)
    copy.length = n
    memcpy(copy + 1, (<const Blob *>frozen.structure).data + <size_t>number * BLOB_PART_BYTES, n)
    frozen.parts[number] = <void *>(<size_t>copy | COPIED)
    frozen.copied_bytes += n
    return n


# The whole

cdef uint64_t frozen_length(const Frozen *frozen) noexcept nogil:
    if frozen.type == TYPE_STRING:
        return (<const Blob *>frozen.structure).length
    if frozen.type == TYPE_LIST:
        return (<Quicklist *>frozen.structure).nodes
    if frozen.type == TYPE_ZSET:
        return zset_count(<Zset *>frozen.structure)
    if frozen.type == TYPE_STREAM:
        return idtree_count(&(<Stream *>frozen.structure).nodes)
    return dict_count(<Dict *>frozen.structure)


cdef Frozen *frozen_new(const Store *store, uint32_t database, const Entry *entry, bint idle,
                        Compression compress) noexcept nogil:
    cdef Frozen *frozen = <Frozen *>calloc(1, sizeof(Frozen))
    cdef RdbWriter writer
    cdef uint64_t base = WRITTEN_BASE
    if frozen == NULL:
        out_of_memory(sizeof(Frozen))
    frozen.structure = entry_pointer(entry)
    frozen.type = entry_type(entry)
    frozen.encoding = entry_encoding(entry)
    frozen.database = database
    frozen.compress = compress
    writer.text.out = frozen.label
    writer.compress = COMPRESS_NOT
    writer.idle = idle
    writer.database = database
    write_label(&writer, store, database, entry)
    frozen.timed = entry_field_deadline(entry) != 0
    if frozen.timed:
        buffer_append(&writer.text.out, &base, 8)
    encode_length(&writer.text.out, frozen_length(frozen))
    frozen.label = writer.text.out
    note_parts(frozen)
    return frozen


cdef size_t frozen_touch(Frozen *frozen, const void *node) noexcept nogil:
    cdef void **place
    cdef uint32_t bucket
    if frozen.type == TYPE_STRING:
        return copy_stretch(frozen, <uint32_t>(<size_t>node - 1))
    if is_dict(frozen):
        bucket = <uint32_t>(<size_t>node - 1)
        return 0 if is_done(frozen, bucket) else copy_bucket(frozen, bucket)
    place = find_part(frozen, node)
    return copy_part(frozen, place) if place != NULL else 0


cdef inline bint is_left(const void *part) noexcept nogil:
    """Whether a part is neither written nor copied."""
    return part != NULL and not <size_t>part & COPIED


cdef size_t frozen_leave(Frozen *frozen) noexcept nogil:
    cdef size_t copied = 0
    cdef uint32_t i
    for i in range(frozen.at, frozen.count):
        if is_dict(frozen):
            if not is_done(frozen, i):
                copied += copy_bucket(frozen, i)
        elif is_left(frozen.parts[i]):
            copied += copy_part(frozen, &frozen.parts[i])
    frozen.structure = NULL
    return copied


cdef void write_copied(Frozen *frozen, Buffer *out) noexcept nogil:
    if frozen.copied.used:
        buffer_append(out, frozen.copied.data, frozen.copied.used)
        frozen.copied_bytes -= frozen.copied.used
        frozen.copied.used = 0


cdef bint write_buckets(Frozen *frozen, Buffer *out, size_t limit) noexcept nogil:
    cdef const Dict *dict = <const Dict *>frozen.structure
    cdef uint32_t bucket
    while frozen.at < frozen.count:
        if out.used >= limit:
            return False
        bucket = frozen.at
        if not is_done(frozen, bucket):
            if bucket + BUCKETS_AHEAD < dict.buckets:
                prefetch(dict_place(dict, bucket + BUCKETS_AHEAD)[0])
            write_bucket(frozen, out, bucket, frozen.compress)
        frozen.at += 1
    return True


cdef size_t write_copy(Buffer *out, void *part) noexcept nogil:
    """Write a copied part, which is done then; how long it is."""
    cdef PartCopy *copy = <PartCopy *>(<size_t>part & ~<size_t>COPIED)
    cdef size_t length = copy.length
    buffer_append(out, copy + 1, length)
    free(copy)
    return length


cdef bint write_string(Frozen *frozen, Buffer *out, size_t limit) noexcept nogil:
    cdef const Blob *blob = <const Blob *>frozen.structure
    cdef uint32_t number
    while frozen.at < frozen.count:
        if out.used >= limit:
            return False
        number = frozen.at
        frozen.at += 1
        if frozen.parts != NULL and frozen.parts[number] != NULL:
            frozen.copied_bytes -= write_copy(out, frozen.parts[number])
            frozen.parts[number] = NULL
        else:
            buffer_append(out, blob.data + <size_t>number * BLOB_PART_BYTES,
                          stretch_bytes(frozen, number))
    return True


cdef bint frozen_write(Frozen *frozen, Buffer *out, size_t bytes) noexcept nogil:
    cdef size_t limit = out.used + bytes
    cdef void *part
    if frozen.type == TYPE_STRING:
        return write_string(frozen, out, limit)
    write_copied(frozen, out)
    if is_dict(frozen):
        return write_buckets(frozen, out, limit)
    while frozen.at < frozen.count:
        if out.used >= limit:
            return False
        part = frozen.parts[frozen.at]
        frozen.parts[frozen.at] = NULL
        frozen.at += 1
        if frozen.at + 2 < frozen.count and is_left(frozen.parts[frozen.at + 2]):
            prefetch(frozen.parts[frozen.at + 2])
        if part == NULL:
            continue
        if <size_t>part & COPIED:
            frozen.copied_bytes -= write_copy(out, part)
        else:
            write_part(frozen, out, frozen.at - 1, part, frozen.compress)
    return True


cdef void drop_string(Store *store, Blob *blob) noexcept nogil:
    blob.observers -= 1
    if store.hooks.free_blob != NULL and blob_references(blob) == 1:
        store.hooks.free_blob(store.hooks.reaper, blob)
    else:
        blob_release(blob)


cdef void drop_collection(Store *store, const Frozen *frozen) noexcept nogil:
    cdef Pool pool
    if store.hooks.effects != NULL and store.hooks.keep_value(
            store.hooks.effects, frozen.hooks, frozen.encoding, frozen.structure):
        return
    if store.hooks.free_value != NULL:
        store.hooks.free_value(
            store.hooks.reaper, frozen.hooks, frozen.encoding, frozen.structure)
        return
    memset(&pool, 0, sizeof(pool))
    frozen.hooks.free(&pool, frozen.encoding, frozen.structure)


cdef void frozen_free(Store *store, Frozen *frozen) noexcept nogil:
    cdef uint32_t i
    if frozen.type == TYPE_STRING:
        drop_string(store, <Blob *>frozen.structure)
    elif frozen.kept:
        drop_collection(store, frozen)
    if frozen.parts != NULL:
        for i in range(frozen.at, frozen.count):
            if <size_t>frozen.parts[i] & COPIED:
                free(<void *>(<size_t>frozen.parts[i] & ~<size_t>COPIED))
    free(frozen.done)
    free(frozen.ids)
    free(frozen.parts)
    free(frozen.places)
    buffer_free(&frozen.label)
    buffer_free(&frozen.copied)
    free(frozen)
