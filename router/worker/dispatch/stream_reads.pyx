"""See stream_reads.pxd."""

from shards.arguments.read_limits import has_limits

from libc.stdint cimport int32_t, uint16_t, uint32_t
from libc.string cimport memchr, memcmp

from protocol.buffer cimport buffer_append
from protocol.envelope cimport CommandHeader
from protocol.replies cimport skip
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport Scan, Span
from protocol.slots cimport key_slot
from protocol.table cimport NativeTable
from router.worker.dispatch.keyless cimport Item, Slice
from sessions.buffers.queue cimport CommandQueue

cdef enum:
    STREAMS_MIN = 16            # fewer join a batch, whose stats are exact even after WRONGTYPE
    ID_DIGITS_MAX = 19


cdef bint is_plain_id(const char *text, size_t length) noexcept nogil:
    cdef size_t i, digits = 0
    cdef bint has_dash = False
    if length == 1 and text[0] in b"$+":
        return True
    for i in range(length):
        if text[i] == c"-" and digits and not has_dash:
            has_dash, digits = True, 0
        elif c"0" <= text[i] <= c"9" and digits < ID_DIGITS_MAX:
            digits += 1
        else:
            return False
    return digits > 0


cdef uint32_t count_streams(NativeTable table, uint16_t id, const Scan *scan,
                            const char *raw) except? 0:
    """With valid IDs, all shards that fail give the same error. Replies are matched by key."""
    cdef uint32_t first = 0
    cdef int32_t count = table.key_indexes(id, raw, scan.spans, scan.argc, &first, 1)
    cdef set keys = set()
    cdef const Span *span
    if count < STREAMS_MIN or first + 2 * count != scan.argc:
        return 0
    if has_limits([raw[span.offset:span.offset + span.length] for span in scan.spans[:first]]):
        return 0
    for span in scan.spans[first:first + count]:
        if not is_plain_id(raw + span[count].offset, span[count].length):
            return 0
        keys.add(raw[span.offset:span.offset + span.length])
    return count if len(keys) == count else 0


cdef void list_streams(Item *items, uint32_t count, uint16_t id, const Scan *scan,
                       const char *raw) noexcept:
    cdef const Span *span = scan.spans + scan.argc - 2 * count - 1
    cdef Item *item
    for item in items[:count]:
        item.offset = span.offset + span.length + 2
        span += 1
        item.header = CommandHeader(
            span.offset + span.length + 2 - item.offset, span.offset - item.offset, span.length, id,
            key_slot(raw + span.offset, span.length))
        item.reply = Slice(raw + span[count].offset, span[count].length)


cdef void add_stream_read(CommandQueue queue, const Item *first, uint32_t count,
                          const char *request, Slice head, uint32_t argc) noexcept:
    cdef CommandHeader header = first.header
    cdef const Item *item = first
    reply_header(&queue.raw, c"*", argc + 2 * count)
    buffer_append(&queue.raw, head.data, head.size)
    header.key_offset += queue.raw.used
    while item != NULL:
        buffer_append(&queue.raw, request + item.offset, item.header.length)
        item = item.next
    item = first
    while item != NULL:
        reply_bulk(&queue.raw, item.reply.data, item.reply.size)
        item = item.next
    header.length = queue.raw.used
    buffer_append(&queue.headers, &header, sizeof(header))
    queue.count = 1


cdef bint is_key_of(const Item *item, const char *request, const char *bulk,
                    const char *end) noexcept:
    """Compares only the payloads, because a request's line endings are not validated."""
    cdef Py_ssize_t size = skip(bulk, end - bulk, 0) if bulk < end else -1
    if size < 0:
        return False
    cdef const char *key = <const char *>memchr(bulk, c"\n", size) + 1
    return bulk + size - 2 - key == <Py_ssize_t>item.header.key_length and not memcmp(
        key, request + item.offset + item.header.key_offset, item.header.key_length)


cdef Py_ssize_t match_streams(Item *item, const char *request, Slice reply) noexcept:
    """`reply` is complete RESP: a null, an array of pairs, or a map."""
    cdef const char *end = reply.data + reply.size
    cdef const char *at = <const char *>memchr(reply.data, c"\n", reply.size) + 1
    cdef Py_ssize_t pair_header = 4 if reply.data[0] == c"*" else 0
    cdef Py_ssize_t size, found = 0
    while item != NULL:
        if at < end and is_key_of(item, request, at + pair_header, end):
            size = skip(at, end - at, pair_header)
            size = skip(at, end - at, size)
            if size < 0:
                return -1
            found += 1
        else:
            size = 0
        item.reply = Slice(at, size)
        at += size
        item = item.next
    return found if at == end else -1
