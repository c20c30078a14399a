"""Streams as Python handlers see them; see stream.pyi. Ids are pairs of integers here.

A view keeps the key and nothing native: each method finds the stream again, by a hash that is
computed already.
"""

from protocol.errors import CommandError

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc

from protocol.buffer cimport Buffer
from protocol.native cimport out_of_memory
from protocol.numbers cimport format_int64, parse_int64
from protocol.reply cimport Reply, insert_header, reply_bulk, reply_header
from shards.keyspace.keyspace cimport (
    ENCODING_STREAM,
    EXPIRE_NONE,
    TYPE_STREAM,
    Entry,
    Key,
    Keyspace,
    entry_pointer,
    entry_type,
    store_changing,
    store_pool,
    store_set_value,
)
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport (
    SEEK_GREATER_OR_EQUAL, Id, IdCursor, IdEntry, IdTree, id_compare, idcursor_entry,
    idcursor_next, idtree_count, idtree_seek,
)
from shards.types.listpack cimport listpack_skip, listpack_text
from shards.types.producers cimport producers_find
from shards.types.stream cimport (
    ENTRY_SAME_FIELDS, READ_UNKNOWN, Consumer, Group, NamePlace, Pending, Stream, StreamCursor,
    before_group, group_consumer, group_lag, id_decrement, id_increment, names_next, pending_find,
    stream_acknowledge, stream_add_consumer, stream_add_group, stream_check, stream_delete,
    stream_group, stream_has, stream_new, stream_next, stream_remove_consumer, stream_remove_group,
    stream_seek, stream_top,
)


StreamId = tuple[int, int]
LOWEST = (0, 0)
HIGHEST = (UINT64_MAX, UINT64_MAX)
BAD_ID = b"ERR Invalid stream ID specified as stream command argument"

cdef enum:
    ID_TEXT_BYTES_MAX = 127


# IDs as arguments. As in Redis, a NUL ends one.

cdef bint parse_part(const char *text, size_t n, uint64_t *value) noexcept nogil:
    """Like strtoull, except that a negative int64 in its shortest form is invalid."""
    cdef size_t at = 0
    cdef int64_t number
    cdef uint64_t total = 0, digit
    while at < n and (text[at] == c" " or c"\t" <= text[at] <= c"\r"):
        at += 1
    cdef bint is_negative = at < n and text[at] == c"-"
    at += is_negative or (at < n and text[at] == c"+")
    if at == n or (is_negative and parse_int64(text, n, &number)):
        return False
    while at < n:
        digit = <uint64_t>(text[at] - c"0")
        if digit > 9 or total > UINT64_MAX // 10 or total * 10 > UINT64_MAX - digit:
            return False
        total = total * 10 + digit
        at += 1
    value[0] = 0 - total if is_negative else total
    return True


cdef bint parse_id(const char *text, size_t n, uint64_t missing, Id *id,
                   bint *is_partial) noexcept nogil:
    cdef size_t dash = 0, end = 0
    if n > ID_TEXT_BYTES_MAX:
        return False
    while end < n and text[end]:
        end += 1
    while dash < end and text[dash] != c"-":
        dash += 1
    id.sequence = missing
    if is_partial != NULL and end == dash + 2 and text[dash + 1] == c"*":
        is_partial[0] = True
        end = dash
    return parse_part(text, dash, &id.ms) and (
        dash == end or parse_part(text + dash + 1, end - dash - 1, &id.sequence))


cdef int require_id(const char *text, size_t n, Id *id) except -1:
    if not parse_id(text, n, 0, id, NULL):
        raise CommandError(BAD_ID)
    return 0


cdef int require_bound(const char *text, size_t n, bint is_start, Id *id) except -1:
    cdef bint is_exclusive = n > 1 and text[0] == c"("
    if 0 < n <= ID_TEXT_BYTES_MAX and text[0] in b"-+" and (n == 1 or text[1] == 0):
        id.ms = id.sequence = 0 if text[0] == c"-" else UINT64_MAX
    elif not parse_id(text + is_exclusive, n - is_exclusive, 0 if is_start else UINT64_MAX, id,
                      NULL):
        raise CommandError(BAD_ID)
    elif is_exclusive and is_start and not id_increment(id):
        raise CommandError(b"ERR invalid start ID for the interval")
    elif is_exclusive and not is_start and not id_decrement(id):
        raise CommandError(b"ERR invalid end ID for the interval")
    return 0


def read_id(bytes argument not None):
    cdef Id id
    return pair(id) if parse_id(argument, len(argument), 0, &id, NULL) else None


def strict_id(bytes argument not None):
    cdef Id id
    require_id(argument, len(argument), &id)
    return pair(id)


# Replies

cdef int format_number(char *out, uint64_t value) noexcept nogil:
    cdef int n
    if value <= <uint64_t>INT64_MAX:
        return format_int64(out, <int64_t>value)
    n = format_int64(out, <int64_t>(value // 10))
    out[n] = <char>(c"0" + value % 10)
    return n + 1


cdef int format_id(char *out, Id id) noexcept nogil:
    cdef int n = format_number(out, id.ms)
    out[n] = c"-"
    return n + 1 + format_number(out + n + 1, id.sequence)


cdef void reply_id(Buffer *out, Id id) noexcept nogil:
    cdef char text[48]
    cdef int n = format_id(text, id)
    reply_bulk(out, text, <size_t>n)


cdef void reply_entry(Buffer *out, const StreamCursor *cursor) noexcept nogil:
    cdef char scratch[24]
    cdef const char *data
    cdef uint8_t *field = cursor.base_fields
    cdef uint8_t *content = cursor.content
    cdef bint same = cursor.flags & ENTRY_SAME_FIELDS
    cdef uint64_t i
    cdef size_t n
    reply_header(out, c"*", 2)
    reply_id(out, cursor.id)
    reply_header(out, c"*", <int64_t>(2 * cursor.pairs))
    for i in range(cursor.pairs):
        if not same:
            field = content
            content = listpack_skip(content)
        data = listpack_text(field, scratch, &n)
        reply_bulk(out, data, n)
        if same:
            field = listpack_skip(field)
        data = listpack_text(content, scratch, &n)
        reply_bulk(out, data, n)
        content = listpack_skip(content)


cdef uint64_t reply_entries(Buffer *out, const Stream *stream, Id low, Id high, uint64_t count,
                            bint reverse) noexcept nogil:
    cdef StreamCursor cursor
    cdef size_t start = out.used
    cdef uint64_t sent = 0
    stream_seek(stream, low, high, reverse, &cursor)
    while (count == 0 or sent < count) and stream_next(&cursor):
        reply_entry(out, &cursor)
        sent += 1
    insert_header(out, start, <int64_t>sent)
    return sent


cdef Id native_id(id) except *:
    cdef Id native
    native.ms = id[0]
    native.sequence = id[1]
    return native


cdef inline tuple pair(Id id):
    return (id.ms, id.sequence)


cdef inline bytes name_of(const Consumer *consumer):
    return PyBytes_FromStringAndSize(consumer.named.name, <Py_ssize_t>consumer.named.length)


cdef StreamView view_of(Keyspace keyspace, const Key *key):
    cdef StreamView view = StreamView.__new__(StreamView)
    view.keyspace = keyspace
    view.name = key.data[:key.length]
    view.key = key[0]
    view.key.data = view.name
    return view


@cython.final
cdef class StreamView:
    """See stream.pyi."""

    @staticmethod
    def open(ctx, bytes key not None, *, bint write=False, bint create=False):
        cdef StreamView view = StreamView.__new__(StreamView)
        if view.access(ctx, key, write or create, TYPE_STREAM) != NULL:
            return view
        if not create:
            return None
        store_set_value(view.keyspace.store, &view.key, TYPE_STREAM, ENCODING_STREAM,
                        stream_new(view.pool()), EXPIRE_NONE)
        return view

    cdef Stream *stream(self) except NULL:
        cdef Entry *entry = self.present()
        if entry == NULL or entry_type(entry) != TYPE_STREAM:
            raise KeyError(self.name)
        return <Stream *>entry_pointer(entry)

    cdef Stream *changing(self) except NULL:
        """The stream for whoever changes it, which the handler may have opened to read."""
        store_changing(self.keyspace.store, &self.key)
        return self.stream()

    cdef Pool *pool(self) noexcept:
        return store_pool(self.keyspace.store, self.key.database)

    cdef Group *group(self, Stream *stream, bytes name) except NULL:
        cdef Group *group = stream_group(stream, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
        if group == NULL:
            raise KeyError(name)
        return group

    cdef Consumer *consumer(self, Group *group, bytes name) except NULL:
        cdef Consumer *consumer = group_consumer(group, PyBytes_AS_STRING(name),
                                                 PyBytes_GET_SIZE(name))
        if consumer == NULL:
            raise KeyError(name)
        return consumer

    # The stream

    @property
    def length(self):
        return self.stream().length

    @property
    def first_id(self):
        return pair(self.stream().first_id)

    @property
    def last_id(self):
        return pair(self.stream().last_id)

    @property
    def max_deleted_id(self):
        return pair(self.stream().max_deleted_id)

    @property
    def entries_added(self):
        return self.stream().entries_added

    def set_ids(self, last_id, entries_added=None, max_deleted_id=None):
        cdef Stream *stream = self.changing()
        stream.last_id = native_id(last_id)
        if entries_added is not None:
            stream.entries_added = entries_added
        if max_deleted_id is not None:
            stream.max_deleted_id = native_id(max_deleted_id)

    def top(self):
        cdef Id id
        return pair(id) if stream_top(self.stream(), &id) else None

    def has(self, id):
        return stream_has(self.stream(), native_id(id))

    def node_ids_after(self, id):
        cdef StreamCursor cursor
        cdef Id low = native_id(id)
        cdef const void *node = NULL
        cdef list found = []
        stream_seek(self.stream(), low, Id(UINT64_MAX, UINT64_MAX), False, &cursor)
        while stream_next(&cursor) and (node == NULL or node == cursor.pack):
            if cursor.id.ms != low.ms or cursor.id.sequence != low.sequence:
                node = cursor.pack
                found.append((cursor.id.ms, cursor.id.sequence))
        return found

    def delete(self, list ids not None):
        cdef Stream *stream = self.changing()
        cdef Id native
        cdef uint64_t deleted
        cdef size_t i, n = len(ids)
        cdef Id *natives = <Id *>malloc((n + 1) * sizeof(Id))
        if natives == NULL:
            out_of_memory((n + 1) * sizeof(Id))
        try:
            for i in range(n):
                natives[i] = native_id(ids[i])
            deleted = stream_delete(self.pool(), stream, natives, n)
        finally:
            free(natives)
        return deleted

    def check(self):
        stream_check(self.stream())

    # Entries to a reply

    def reply_range(self, Reply reply not None, low, high, uint64_t count=0, *,
                    bint reverse=False):
        return reply_entries(reply.out, self.stream(), native_id(low), native_id(high), count,
                             reverse)

    def reply_one(self, Reply reply not None, low=LOWEST, high=HIGHEST, *, bint reverse=False):
        cdef StreamCursor cursor
        stream_seek(self.stream(), native_id(low), native_id(high), reverse, &cursor)
        if not stream_next(&cursor):
            return False
        reply_entry(reply.out, &cursor)
        return True

    # Groups

    def has_group(self, bytes name not None):
        return stream_group(self.stream(), PyBytes_AS_STRING(name),
                            PyBytes_GET_SIZE(name)) != NULL

    def group_position(self, bytes name not None):
        cdef Group *group = self.group(self.stream(), name)
        return pair(group.last_id), group.entries_read

    def groups(self):
        cdef Stream *stream = self.stream()
        cdef const Group *group
        cdef int64_t lag
        cdef bint known
        cdef NamePlace place = NamePlace(0, 0)
        cdef list found = []
        while True:
            group = <const Group *>names_next(&stream.groups, &place)
            if group == NULL:
                return found
            if group == producers_find(stream):
                continue
            known = group_lag(stream, group, &lag)
            found.append((
                PyBytes_FromStringAndSize(group.named.name, <Py_ssize_t>group.named.length),
                group.consumers.count,
                idtree_count(&group.pending),
                pair(group.last_id),
                group.entries_read if group.entries_read != READ_UNKNOWN else None,
                lag if known else None,
            ))

    def add_group(self, bytes name not None, last_id, int64_t entries_read=READ_UNKNOWN):
        return stream_add_group(self.pool(), self.changing(), PyBytes_AS_STRING(name),
                                PyBytes_GET_SIZE(name), native_id(last_id),
                                entries_read) != NULL

    def set_group(self, bytes name not None, last_id, int64_t entries_read):
        cdef Group *group = self.group(self.changing(), name)
        before_group(self.pool(), self.stream(), group)
        group.last_id = native_id(last_id)
        group.entries_read = entries_read

    def remove_group(self, bytes name not None):
        cdef Stream *stream = self.changing()
        cdef Group *group = stream_group(stream, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
        if group == NULL:
            return False
        stream_remove_group(self.pool(), stream, group)
        return True

    # Consumers

    def consumers(self, bytes group not None):
        cdef Group *native = self.group(self.stream(), group)
        cdef const Consumer *consumer
        cdef NamePlace place = NamePlace(0, 0)
        cdef list found = []
        while True:
            consumer = <const Consumer *>names_next(&native.consumers, &place)
            if consumer == NULL:
                return found
            found.append((name_of(consumer), idtree_count(&consumer.pending), consumer.seen_ms,
                          consumer.active_ms))

    def add_consumer(self, bytes group not None, bytes name not None, int64_t now_ms):
        cdef Stream *stream = self.changing()
        return stream_add_consumer(self.pool(), stream, self.group(stream, group),
                                   PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name),
                                   now_ms) != NULL

    def remove_consumer(self, bytes group not None, bytes name not None):
        cdef Stream *stream = self.changing()
        cdef Group *native = self.group(stream, group)
        cdef Consumer *consumer = group_consumer(native, PyBytes_AS_STRING(name),
                                                 PyBytes_GET_SIZE(name))
        cdef uint64_t count
        if consumer == NULL:
            return None
        count = idtree_count(&consumer.pending)
        stream_remove_consumer(self.pool(), stream, native, consumer)
        return count

    # Pending entries

    def pending_range(self, bytes group not None, bytes consumer=None, low=LOWEST, high=HIGHEST,
                      uint64_t count=0, int64_t idle_since_ms=INT64_MAX):
        cdef Group *native = self.group(self.stream(), group)
        cdef IdTree *tree = &native.pending
        cdef IdCursor cursor
        cdef IdEntry *entry
        cdef const Pending *pending
        cdef Id last = native_id(high)
        cdef list found = []
        cdef bint more
        if consumer is not None:
            tree = &self.consumer(native, consumer).pending
        more = idtree_seek(tree, native_id(low), SEEK_GREATER_OR_EQUAL, &cursor)
        while more and (count == 0 or <uint64_t>len(found) < count):
            entry = idcursor_entry(&cursor)
            if id_compare(entry.id, last) > 0:
                break
            pending = <const Pending *>entry.value
            if pending.delivered_ms <= idle_since_ms:
                found.append((pair(entry.id), name_of(pending.consumer), pending.delivered_ms,
                              pending.deliveries))
            more = idcursor_next(&cursor)
        return found

    def pending_at(self, bytes group not None, id):
        cdef Pending *pending = pending_find(self.group(self.stream(), group), native_id(id))
        if pending == NULL:
            return None
        return name_of(pending.consumer), pending.delivered_ms, pending.deliveries

    def acknowledge(self, bytes group not None, list ids not None):
        cdef Stream *stream = self.changing()
        cdef Group *native = self.group(stream, group)
        cdef int64_t count = 0
        for id in ids:
            count += stream_acknowledge(self.pool(), stream, native, native_id(id))
        return count
