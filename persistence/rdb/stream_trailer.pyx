"""See stream_trailer.pxd."""

from libc.stdint cimport uint32_t
from libc.string cimport memcpy, memset

from persistence.rdb.encode cimport COMPRESS_NOT, encode_length, encode_string
from persistence.rdb.reader cimport swapped64
from protocol.buffer cimport buffer_append, buffer_free
from shards.types.idtree cimport (
    SEEK_GREATER_OR_EQUAL, IdCursor, IdEntry, IdNode, id_compare, idcursor_entry, idcursor_next,
    idnode_entries, idtree_check, idtree_clear, idtree_count, idtree_init, idtree_insert,
    idtree_seek,
)
from shards.types.stream cimport Consumer, Group, NamePlace, Pending, names_next

cdef struct Range:              # the pending entries that were in one leaf
    const IdTree *tree          # NULL once they are copied or written
    Id first
    Id last
    uint32_t count
    bint of_group               # so each has a delivery time and count
    size_t offset               # where it belongs in the text
    Buffer copy


cdef inline Range *range_at(const Trailer *trailer, size_t index) noexcept nogil:
    return <Range *>trailer.ranges.data + index


cdef inline size_t range_count(const Trailer *trailer) noexcept nogil:
    return trailer.ranges.used // sizeof(Range)


cdef inline void encode_id(Buffer *out, Id id) noexcept nogil:
    encode_length(out, id.ms)
    encode_length(out, id.sequence)


cdef void raw_id(Id id, char *out) noexcept nogil:
    id.ms = swapped64(id.ms)
    id.sequence = swapped64(id.sequence)
    memcpy(out, &id, 16)


cdef void encode_entries(Buffer *out, const IdTree *tree, Id first, uint64_t count,
                         bint of_group) noexcept nogil:
    cdef IdCursor cursor
    cdef const Pending *pending
    cdef char raw[16]
    cdef bint more = idtree_seek(tree, first, SEEK_GREATER_OR_EQUAL, &cursor)
    while more and count:
        raw_id(idcursor_entry(&cursor).id, raw)
        buffer_append(out, raw, 16)
        if of_group:
            pending = <const Pending *>idcursor_entry(&cursor).value
            buffer_append(out, &pending.delivered_ms, 8)
            encode_length(out, pending.deliveries)
        more = idcursor_next(&cursor)
        count -= 1


cdef void note_ranges(Trailer *trailer, const IdTree *tree, bint of_group) noexcept nogil:
    cdef size_t first = range_count(trailer)
    cdef const IdNode *leaf = tree.first
    cdef Range one
    memset(&one, 0, sizeof(one))
    one.tree, one.of_group, one.offset = tree, of_group, trailer.text.used
    while leaf != NULL:
        one.first, one.last = idnode_entries(leaf)[0].id, idnode_entries(leaf)[leaf.count - 1].id
        one.count = leaf.count
        buffer_append(&trailer.ranges, &one, sizeof(one))
        leaf = leaf.next
    idtree_insert(&trailer.pool, &trailer.lists, Id(<size_t>tree, first),
                  <void *>(range_count(trailer) - first))


cdef void encode_pending(Buffer *out, const IdTree *tree, bint of_group,
                         Trailer *trailer) noexcept nogil:
    encode_length(out, idtree_count(tree))
    if trailer == NULL or tree.first == tree.last:
        encode_entries(out, tree, Id(0, 0), idtree_count(tree), of_group)
    else:
        note_ranges(trailer, tree, of_group)


cdef void encode(Buffer *out, const Stream *stream, Compression compress, bint active,
                 Trailer *trailer) noexcept nogil:
    cdef const Group *group
    cdef const Consumer *consumer
    cdef NamePlace group_place = NamePlace(0, 0)
    cdef NamePlace place
    encode_length(out, stream.length)
    encode_id(out, stream.last_id)
    encode_id(out, stream.first_id)
    encode_id(out, stream.max_deleted_id)
    encode_length(out, stream.entries_added)

    encode_length(out, stream.groups.count)
    group = <const Group *>names_next(&stream.groups, &group_place)
    while group != NULL:
        encode_string(out, group.named.name, group.named.length, compress)
        encode_id(out, group.last_id)
        encode_length(out, <uint64_t>group.entries_read)
        encode_pending(out, &group.pending, True, trailer)
        encode_length(out, group.consumers.count)
        place = NamePlace(0, 0)
        consumer = <const Consumer *>names_next(&group.consumers, &place)
        while consumer != NULL:
            encode_string(out, consumer.named.name, consumer.named.length, compress)
            buffer_append(out, &consumer.seen_ms, 8)
            if active:
                buffer_append(out, &consumer.active_ms, 8)
            encode_pending(out, &consumer.pending, False, trailer)
            consumer = <const Consumer *>names_next(&group.consumers, &place)
        group = <const Group *>names_next(&stream.groups, &group_place)


cdef void encode_stream_trailer(Buffer *out, const Stream *stream, Compression compress,
                                bint active) noexcept nogil:
    encode(out, stream, compress, active, NULL)


cdef void trailer_freeze(Trailer *trailer, const Stream *stream) noexcept nogil:
    trailer.pool.total = &trailer.pool_total
    idtree_init(&trailer.lists)
    encode(&trailer.text, stream, COMPRESS_NOT, True, trailer)


cdef size_t copy_range(Trailer *trailer, Range *one) noexcept nogil:
    if one.tree == NULL:
        return 0
    encode_entries(&one.copy, one.tree, one.first, one.count, one.of_group)
    one.tree = NULL
    trailer.copied_bytes += one.copy.used
    return one.copy.used


cdef size_t trailer_touch(Trailer *trailer, const PendingChange *change) noexcept nogil:
    cdef IdCursor cursor
    if not idtree_seek(&trailer.lists, Id(<size_t>change.tree, 0), SEEK_GREATER_OR_EQUAL, &cursor):
        return 0
    cdef const IdEntry *found = idcursor_entry(&cursor)
    if found.id.ms != <size_t>change.tree:
        return 0
    cdef size_t middle, low = found.id.sequence, high = low + <size_t>found.value - 1
    while low < high:
        middle = (low + high) // 2
        if id_compare(range_at(trailer, middle).last, change.id) < 0:
            low = middle + 1
        else:
            high = middle
    cdef Range *one = range_at(trailer, low)
    if id_compare(change.id, one.first) < 0 or id_compare(change.id, one.last) > 0:
        return 0
    return copy_range(trailer, one)


cdef size_t trailer_leave(Trailer *trailer) noexcept nogil:
    cdef size_t i, copied = 0
    for i in range(trailer.ranges_written, range_count(trailer)):
        copied += copy_range(trailer, range_at(trailer, i))
    return copied


cdef void write_range(Trailer *trailer, Buffer *out, Range *one) noexcept nogil:
    if one.tree != NULL:
        encode_entries(out, one.tree, one.first, one.count, one.of_group)
        one.tree = NULL
    else:
        buffer_append(out, one.copy.data, one.copy.used)
        trailer.copied_bytes -= one.copy.used
        buffer_free(&one.copy)
    trailer.ranges_written += 1


cdef bint trailer_write(Trailer *trailer, Buffer *out, size_t limit) noexcept nogil:
    cdef Range *one
    cdef size_t n
    while True:
        one = NULL
        if trailer.ranges_written < range_count(trailer):
            one = range_at(trailer, trailer.ranges_written)
        n = (trailer.text.used if one == NULL else one.offset) - trailer.text_written
        if n == 0 and one == NULL:
            return True
        if out.used >= limit:
            return False
        if n:
            n = min(n, limit - out.used)
            buffer_append(out, trailer.text.data + trailer.text_written, n)
            trailer.text_written += n
        else:
            write_range(trailer, out, one)


cdef void trailer_free(Trailer *trailer) noexcept nogil:
    cdef size_t i
    for i in range(trailer.ranges_written, range_count(trailer)):
        buffer_free(&range_at(trailer, i).copy)
    if range_count(trailer):
        idtree_clear(&trailer.pool, &trailer.lists, NULL, NULL)
    buffer_free(&trailer.ranges)
    buffer_free(&trailer.text)


cdef bint is_intact(const Range *one) noexcept:
    cdef IdCursor cursor
    cdef bint more = idtree_seek(one.tree, one.first, SEEK_GREATER_OR_EQUAL, &cursor)
    for _ in range(one.count - 1):
        more = more and idcursor_next(&cursor)
    return more and id_compare(idcursor_entry(&cursor).id, one.last) == 0


cdef int trailer_check(const Trailer *trailer) except -1:
    cdef size_t i, copied = 0
    cdef const Range *one
    if range_count(trailer):
        idtree_check(&trailer.lists)
    for i in range(trailer.ranges_written, range_count(trailer)):
        one = range_at(trailer, i)
        copied += one.copy.used
        if not trailer.text_written <= one.offset <= trailer.text.used:
            raise AssertionError("a range lies outside the unwritten text")
        if one.tree != NULL and not is_intact(one):
            raise AssertionError("a range has changed without being copied")
    if copied != trailer.copied_bytes:
        raise AssertionError("the copied bytes are counted wrongly")
    return 0
