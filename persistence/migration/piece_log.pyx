"""Commands that make a large value; see piece_log.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset, strlen

from persistence.files.crc64 cimport crc64
from persistence.rdb.encode cimport (
    NODE_PLAIN, RDB_HASH, RDB_LIST_QUICKLIST_2, RDB_STREAM_LISTPACKS_3, RDB_VERSION, RDB_ZSET_2,
    encode_length,
)
from persistence.rdb.hash_ttls cimport RDB_HASH_METADATA
from persistence.rdb.reader cimport Reader, Text, read_length, read_string, text_free
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport format_double
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.lane.effects cimport log_argument, log_command, log_done, log_number
from shards.types.listpack cimport (
    Listpack, listpack_first, listpack_next, listpack_skip, listpack_text,
)
from shards.types.stream cimport (
    ENTRY_SAME_FIELDS, Stream, StreamCursor, id_increment, stream_next, stream_seek,
)
from shards.views.stream cimport format_id

cdef enum:
    NUMBER_BYTES_MAX = 128
    STREAM_NUMBERS = 8          # between the nodes and the groups of a stream

cdef struct Words:              # arguments of one command: the length of each, and its bytes
    Buffer text
    uint32_t count


cdef void add_word(Words *words, const char *data, size_t n) noexcept nogil:
    buffer_append(&words.text, &n, sizeof(n))
    buffer_append(&words.text, data, n)
    words.count += 1


cdef void log_words(Store *store, const Words *words) noexcept nogil:
    cdef const char *at = words.text.data
    cdef size_t n
    while at < words.text.data + words.text.used:
        memcpy(&n, at, sizeof(n))
        log_argument(store, at + sizeof(n), n)
        at += sizeof(n) + n


cdef bint add_text(Words *words, Reader *reader) noexcept nogil:
    cdef Text text
    if not read_string(reader, &text):
        return False
    add_word(words, <const char *>text.data, text.n)
    text_free(&text)
    return True


cdef void add_elements(Words *words, Reader *reader) noexcept nogil:
    """What is in a node of a list."""
    cdef uint64_t container = read_length(reader)
    cdef const uint8_t *p
    cdef const char *data
    cdef char digits[NUMBER_BYTES_MAX]
    cdef size_t n = 0
    cdef Text text
    if container == NODE_PLAIN:
        add_text(words, reader)
        return
    if not read_string(reader, &text):
        return
    p = listpack_first(<Listpack *>text.data)
    while p != NULL:
        data = listpack_text(p, digits, &n)
        add_word(words, data, n)
        p = listpack_next(p)
    text_free(&text)


cdef void add_scored(Words *words, Reader *reader) noexcept nogil:
    """A member of a sorted set, after its score."""
    cdef Text member
    cdef char digits[NUMBER_BYTES_MAX]
    cdef double score
    if not read_string(reader, &member):
        return
    memcpy(&score, reader.p, sizeof(score))
    reader.p += sizeof(score)
    add_word(words, digits, format_double(digits, score))
    add_word(words, <const char *>member.data, member.n)
    text_free(&member)


cdef void log_timed_fields(PieceLog log, Reader *reader) noexcept:
    """One HSET or HSETEX for each field of a hash with TTLs."""
    cdef Store *store = log.keyspace.store
    cdef uint64_t deadline
    cdef Words pair
    memset(&pair, 0, sizeof(pair))
    while reader.p < reader.end:
        deadline = read_length(reader)
        pair.text.used = 0
        if not add_text(&pair, reader) or not add_text(&pair, reader):
            break
        if deadline:
            log._begin(8, b"HSETEX")
            log_argument(store, b"PXAT", 4)
            log_number(store, <int64_t>deadline)
            log_argument(store, b"FIELDS", 6)
            log_number(store, 1)
        else:
            log._begin(4, b"HSET")
        log_words(store, &pair)
        log_done(store)
    buffer_free(&pair.text)


@cython.final
cdef class PieceLog:
    """What a key is logged as that comes in pieces. See the .pxd."""

    def __init__(self, Keyspace keyspace not None, uint32_t database, bytes key not None):
        self.keyspace = keyspace
        self.database = database
        self.key = key
        self._begin(2, b"DEL")
        log_done(keyspace.store)

    cdef void _begin(self, uint32_t argc, const char *name) noexcept:
        cdef Store *store = self.keyspace.store
        log_command(store, self.database, argc)
        log_argument(store, name, strlen(name))
        log_argument(store, PyBytes_AS_STRING(self.key), PyBytes_GET_SIZE(self.key))

    cdef void add(self, int type, Reader *reader) noexcept:
        cdef const char *name = b"SADD"
        cdef Words words
        if type == RDB_HASH_METADATA:
            log_timed_fields(self, reader)
            return
        memset(&words, 0, sizeof(words))
        while reader.p < reader.end and not reader.failed:
            if type == RDB_LIST_QUICKLIST_2:
                add_elements(&words, reader)
            elif type == RDB_ZSET_2:
                add_scored(&words, reader)
            else:
                add_text(&words, reader)
        if type == RDB_LIST_QUICKLIST_2:
            name = b"RPUSH"
        elif type == RDB_ZSET_2:
            name = b"ZADD"
        elif type == RDB_HASH:
            name = b"HSET"
        if words.count:
            self._begin(words.count + 2, name)
            log_words(self.keyspace.store, &words)
            log_done(self.keyspace.store)
        buffer_free(&words.text)

    cdef void begin_stream(self, Reader *reader) noexcept:
        cdef Buffer payload
        cdef uint16_t version = RDB_VERSION
        cdef uint64_t checksum
        cdef uint8_t type = RDB_STREAM_LISTPACKS_3
        cdef int i
        memset(&payload, 0, sizeof(payload))
        buffer_append(&payload, &type, 1)
        encode_length(&payload, 0)      # nodes
        for i in range(STREAM_NUMBERS):
            read_length(reader)
            encode_length(&payload, 0)
        buffer_append(&payload, reader.p, reader.end - reader.p)
        buffer_append(&payload, &version, 2)
        checksum = crc64(0, payload.data, payload.used)
        buffer_append(&payload, &checksum, 8)
        self._begin(4, b"RESTORE")
        log_number(self.keyspace.store, 0)
        log_argument(self.keyspace.store, payload.data, payload.used)
        log_done(self.keyspace.store)
        buffer_free(&payload)

    cdef void _log_id(self, Id id) noexcept:
        cdef char text[NUMBER_BYTES_MAX]
        log_argument(self.keyspace.store, text, <size_t>format_id(text, id))

    cdef void add_entries(self, const Stream *stream) noexcept:
        cdef Store *store = self.keyspace.store
        cdef StreamCursor cursor
        cdef char digits[NUMBER_BYTES_MAX]
        cdef const char *data
        cdef uint8_t *field
        cdef uint8_t *p
        cdef size_t n = 0
        cdef uint64_t i
        cdef Id low = self.last, high
        memset(&high, 0xFF, sizeof(high))
        id_increment(&low)
        stream_seek(stream, low, high, False, &cursor)
        while stream_next(&cursor):
            self._begin(<uint32_t>(3 + 2 * cursor.pairs), b"XADD")
            self._log_id(cursor.id)
            field = cursor.base_fields
            p = cursor.content
            for i in range(2 * cursor.pairs):
                if cursor.flags & ENTRY_SAME_FIELDS and i % 2 == 0:
                    data = listpack_text(field, digits, &n)
                    field = listpack_skip(field)
                else:
                    data = listpack_text(p, digits, &n)
                    p = listpack_skip(p)
                log_argument(store, data, n)
            log_done(store)
            self.last = cursor.id

    cdef void end_stream(self, const Stream *stream) noexcept:
        self._begin(7, b"XSETID")
        self._log_id(stream.last_id)
        log_argument(self.keyspace.store, b"ENTRIESADDED", 12)
        log_number(self.keyspace.store, <int64_t>stream.entries_added)
        log_argument(self.keyspace.store, b"MAXDELETEDID", 12)
        self._log_id(stream.max_deleted_id)
        log_done(self.keyspace.store)

    cdef void append(self, const char *data, size_t n) noexcept:
        self._begin(3, b"APPEND")
        log_argument(self.keyspace.store, data, n)
        log_done(self.keyspace.store)

    cdef void expire(self, int64_t expire_ms) noexcept:
        self._begin(3, b"PEXPIREAT")
        log_number(self.keyspace.store, expire_ms)
        log_done(self.keyspace.store)
