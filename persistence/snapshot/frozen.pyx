"""Big values as they were; see frozen.pxd."""

from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcpy, memset

from persistence.rdb.core_types cimport CoreType
from persistence.rdb.encode cimport COMPRESS_NOT, Compression, encode_length
from persistence.rdb.hash_ttls cimport WRITTEN_BASE, has_base
from persistence.rdb.module_format cimport MODULE_END
from persistence.rdb.module_ids cimport value_id
from persistence.rdb.rdb cimport RdbWriter, write_label
from persistence.rdb.stream_trailer cimport (
    trailer_free, trailer_freeze, trailer_leave, trailer_touch, trailer_write,
)
from persistence.rdb.values cimport rdb_type
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport out_of_memory, prefetch
from shards.keyspace.entry cimport Entry, entry_blob, entry_encoding, entry_pointer, entry_type
from shards.keyspace.store cimport Store
from shards.memory.allocation cimport Pool
from shards.memory.blob cimport BLOB_PART_BYTES, Blob, blob_references, blob_release, blob_retain
from shards.types.datatype cimport DataType, Encoder
from shards.types.idtree cimport Id
from shards.types.kinds cimport ENCODING_LISTPACK, TYPE_STREAM, TYPE_STRING
from shards.types.registry cimport data_types
from shards.types.stream cimport PENDING_TAG, PendingChange, Stream

cdef enum:
    COPIED = 1                  # the tag of a part that is a PartCopy; parts are aligned
    STRING_FACTOR = 32          # a string, which is copied faster, is large from so much more on

cdef struct PartCopy:           # an encoded part, whose bytes follow
    size_t length

cdef const DataType *TYPES = data_types()


cdef void *allocate(size_t size) noexcept nogil:
    cdef void *block = malloc(size)
    if block == NULL:
        out_of_memory(size)
    return block


cdef bint has_parts(const Entry *entry) noexcept nogil:
    cdef const DataType *hooks = &TYPES[<int>entry_type(entry)]
    if hooks.part_count == NULL:
        return False
    if hooks.is_compact != NULL and hooks.is_compact(entry_encoding(entry), entry_pointer(entry)):
        return False
    return hooks.core == NULL or (
        hooks.memory.length(entry_encoding(entry), entry_pointer(entry)) > 0)


cdef bint is_large(const Store *store, const Entry *entry, uint64_t bytes_min) noexcept nogil:
    cdef const DataType *hooks = &TYPES[<int>entry_type(entry)]
    cdef const Blob *blob
    if entry_type(entry) == TYPE_STRING:
        blob = entry_blob(entry)
        return blob != NULL and blob.length >= bytes_min * STRING_FACTOR
    if entry_encoding(entry) == ENCODING_LISTPACK:      # most keys; saves asking their type
        return False
    # A stream without entries may still have many pending ones.
    return (entry_type(entry) == TYPE_STREAM or has_parts(entry)) and (
        hooks.memory.footprint(entry_encoding(entry), entry_pointer(entry)) >= bytes_min)


# Parts are found by number and kept in order (strings, module values), by number and written in
# any order (the buckets of a dict), or by address (nodes).

cdef inline bint is_sequence(const Frozen *frozen) noexcept nogil:
    return frozen.type == TYPE_STRING or frozen.core == NULL


cdef inline bint has_buckets(const Frozen *frozen) noexcept nogil:
    return frozen.done != NULL


cdef inline Encoder encoder_of(const Frozen *frozen, Buffer *out,
                               Compression compress) noexcept nogil:
    return Encoder(out, compress, frozen.encoding, frozen.rdb_type)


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
    cdef Blob *blob
    if frozen.type == TYPE_STRING:
        blob = <Blob *>frozen.structure
        frozen.length = blob.length
        frozen.count = <uint32_t>((blob.length + BLOB_PART_BYTES - 1) // BLOB_PART_BYTES)
        blob_retain(blob)
        blob.observers += 1
        return
    frozen.count = frozen.datatype.part_count(frozen.structure)
    if is_sequence(frozen):
        return
    if frozen.core.list_nodes == NULL:
        frozen.done = <uint64_t *>calloc(<size_t>frozen.count // 64 + 1, sizeof(uint64_t))
        if frozen.done == NULL:
            out_of_memory(frozen.count // 8)
        return
    if frozen.core.has_node_ids:
        frozen.ids = <Id *>allocate((<size_t>frozen.count + 1) * sizeof(Id))
    frozen.parts = <void **>allocate((<size_t>frozen.count + 1) * sizeof(void *))
    frozen.core.list_nodes(frozen.structure, frozen.parts, frozen.ids)
    note_places(frozen)


cdef inline bint is_done(const Frozen *frozen, uint32_t bucket) noexcept nogil:
    """Whether a bucket of a dict has been written or copied, or was not there."""
    return bucket < frozen.at or bucket >= frozen.count or (
        frozen.done[bucket >> 6] >> (bucket & 63) & 1)


cdef inline void write_numbered(const Frozen *frozen, Buffer *out, uint32_t number,
                                Compression compress) noexcept nogil:
    cdef Encoder encoder = encoder_of(frozen, out, compress)
    frozen.datatype.encode_part(&encoder, frozen.structure, number)


cdef void write_part(const Frozen *frozen, Buffer *out, size_t number, const void *part,
                     Compression compress) noexcept nogil:
    cdef Encoder encoder = encoder_of(frozen, out, compress)
    frozen.core.encode_node(&encoder, part, &frozen.ids[number] if frozen.ids != NULL else NULL)


cdef void *keep_copy(Frozen *frozen, const char *data, size_t n) noexcept nogil:
    cdef PartCopy *copy = <PartCopy *>allocate(sizeof(PartCopy) + n)
    copy.length = n
    if n:
        memcpy(copy + 1, data, n)
    frozen.copied_bytes += n
    return <void *>(<size_t>copy | COPIED)


cdef size_t copy_part(Frozen *frozen, void **place) noexcept nogil:
    """Keep a part as it is now; how many bytes that takes."""
    cdef size_t before = frozen.copied.used
    cdef size_t length
    # Not compressed, as a command waits.
    write_part(frozen, &frozen.copied, place - frozen.parts, place[0], COMPRESS_NOT)
    length = frozen.copied.used - before
    if frozen.core.is_ordered:
        place[0] = keep_copy(frozen, frozen.copied.data, length)
        frozen.copied.used = 0
    else:
        place[0] = NULL
        frozen.copied_bytes += length
    return length


cdef size_t copy_bucket(Frozen *frozen, uint32_t bucket) noexcept nogil:
    cdef size_t before = frozen.copied.used
    frozen.done[bucket >> 6] |= <uint64_t>1 << (bucket & 63)
    write_numbered(frozen, &frozen.copied, bucket, COMPRESS_NOT)
    frozen.copied_bytes += frozen.copied.used - before
    return frozen.copied.used - before


cdef inline size_t stretch_bytes(const Frozen *frozen, uint32_t number) noexcept nogil:
    """How long a part of a string is."""
    cdef size_t left = frozen.length - <size_t>number * BLOB_PART_BYTES
    return left if left < BLOB_PART_BYTES else <size_t>BLOB_PART_BYTES


cdef size_t copy_numbered(Frozen *frozen, uint32_t number) noexcept nogil:
    cdef const char *data
    cdef size_t n
    if number < frozen.at or number >= frozen.count:
        return 0
    if frozen.parts == NULL:
        frozen.parts = <void **>calloc(frozen.count, sizeof(void *))
        if frozen.parts == NULL:
            out_of_memory(<size_t>frozen.count * sizeof(void *))
    if frozen.parts[number] != NULL:
        return 0
    if frozen.type == TYPE_STRING:
        data = (<const Blob *>frozen.structure).data + <size_t>number * BLOB_PART_BYTES
        n = stretch_bytes(frozen, number)
    else:
        frozen.copied.used = 0
        write_numbered(frozen, &frozen.copied, number, COMPRESS_NOT)
        data = frozen.copied.data
        n = frozen.copied.used
    frozen.parts[number] = keep_copy(frozen, data, n)
    return n


# The whole

cdef uint64_t frozen_length(const Frozen *frozen) noexcept nogil:
    if frozen.type == TYPE_STRING:
        return (<const Blob *>frozen.structure).length
    if frozen.core == NULL:
        return value_id(frozen.type, frozen.structure)
    return frozen.core.leading_count(frozen.structure)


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
    frozen.rdb_type = rdb_type(entry)
    frozen.datatype = &TYPES[<int>frozen.type]
    frozen.core = <const CoreType *>frozen.datatype.core
    frozen.database = database
    frozen.compress = compress
    writer.text.out = frozen.label
    writer.compress = COMPRESS_NOT
    writer.idle = idle
    writer.database = database
    write_label(&writer, store, database, entry)
    if has_base(frozen.rdb_type):
        buffer_append(&writer.text.out, &base, 8)
    encode_length(&writer.text.out, frozen_length(frozen))
    frozen.label = writer.text.out
    note_parts(frozen)
    return frozen


cdef void frozen_add_trailer(Frozen *frozen) noexcept nogil:
    if frozen.type == TYPE_STREAM:
        trailer_freeze(&frozen.trailer, <const Stream *>frozen.structure)


cdef bint write_trailer(Frozen *frozen, Buffer *out, size_t limit) noexcept nogil:
    cdef size_t before = frozen.trailer.copied_bytes
    cdef bint is_written = trailer_write(&frozen.trailer, out, limit)
    frozen.copied_bytes -= before - frozen.trailer.copied_bytes
    return is_written


cdef size_t frozen_touch(Frozen *frozen, const void *node) noexcept nogil:
    cdef void **place
    cdef uint32_t bucket
    cdef size_t copied
    if frozen.type == TYPE_STREAM and <size_t>node & PENDING_TAG:
        copied = trailer_touch(&frozen.trailer, <const PendingChange *>(<size_t>node - PENDING_TAG))
        frozen.copied_bytes += copied
        return copied
    if is_sequence(frozen):
        return copy_numbered(frozen, <uint32_t>(<size_t>node - 1))
    if has_buckets(frozen):
        bucket = <uint32_t>(<size_t>node - 1)
        return 0 if is_done(frozen, bucket) else copy_bucket(frozen, bucket)
    place = find_part(frozen, node)
    return copy_part(frozen, place) if place != NULL else 0


cdef inline bint is_left(const void *part) noexcept nogil:
    """Whether a part is neither written nor copied."""
    return part != NULL and not <size_t>part & COPIED


cdef size_t frozen_leave(Frozen *frozen) noexcept nogil:
    cdef size_t copied = trailer_leave(&frozen.trailer)
    cdef uint32_t i
    frozen.copied_bytes += copied
    for i in range(frozen.at, frozen.count):
        if is_sequence(frozen):
            copied += copy_numbered(frozen, i)
        elif has_buckets(frozen):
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
    cdef uint32_t bucket
    while frozen.at < frozen.count:
        if out.used >= limit:
            return False
        bucket = frozen.at
        if not is_done(frozen, bucket):
            write_numbered(frozen, out, bucket, frozen.compress)
        frozen.at += 1
    return True


cdef size_t write_copy(Buffer *out, void *part) noexcept nogil:
    """Write a copied part, which is done then; how long it is."""
    cdef PartCopy *copy = <PartCopy *>(<size_t>part & ~<size_t>COPIED)
    cdef size_t length = copy.length
    buffer_append(out, copy + 1, length)
    free(copy)
    return length


cdef bint write_sequence(Frozen *frozen, Buffer *out, size_t limit) noexcept nogil:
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
        elif frozen.type == TYPE_STRING:
            buffer_append(out, blob.data + <size_t>number * BLOB_PART_BYTES,
                          stretch_bytes(frozen, number))
        else:
            write_numbered(frozen, out, number, COMPRESS_NOT)
    if frozen.core == NULL and frozen.at == frozen.count:
        frozen.at += 1          # the end mark counts as a last part
        encode_length(out, MODULE_END)
    return True


cdef bint frozen_write(Frozen *frozen, Buffer *out, size_t bytes) noexcept nogil:
    cdef size_t limit = out.used + bytes
    cdef void *part
    if is_sequence(frozen):
        return write_sequence(frozen, out, limit)
    write_copied(frozen, out)
    if has_buckets(frozen):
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
    return write_trailer(frozen, out, limit)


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
    trailer_free(&frozen.trailer)
    free(frozen.done)
    free(frozen.ids)
    free(frozen.parts)
    free(frozen.places)
    buffer_free(&frozen.label)
    buffer_free(&frozen.copied)
    free(frozen)
