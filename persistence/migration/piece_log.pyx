"""Commands that make a large value; see piece_log.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memcpy, memset, strlen

from persistence.rdb.reader cimport Reader, Text, read_string, text_free
from protocol.buffer cimport buffer_append, buffer_free
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Store
from shards.lane.effects cimport log_argument, log_command, log_done, log_number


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


@cython.final
cdef class PieceLog:
    """What a key is logged as that comes in pieces. See the .pxd."""

    def __init__(self, Keyspace keyspace not None, uint32_t database, bytes key not None):
        self.keyspace = keyspace
        self.database = database
        self.key = key
        self.begin(2, b"DEL")
        log_done(keyspace.store)

    cdef void begin(self, uint32_t argc, const char *name) noexcept:
        cdef Store *store = self.keyspace.store
        log_command(store, self.database, argc)
        log_argument(store, name, strlen(name))
        log_argument(store, PyBytes_AS_STRING(self.key), PyBytes_GET_SIZE(self.key))

    cdef void add(self, const char *name, Reader *reader, AddWords add_words) noexcept:
        cdef Words words
        memset(&words, 0, sizeof(words))
        while reader.p < reader.end and not reader.failed:
            add_words(&words, reader)
        if words.count:
            self.begin(words.count + 2, name)
            log_words(self.keyspace.store, &words)
            log_done(self.keyspace.store)
        buffer_free(&words.text)

    cdef void append(self, const char *data, size_t n) noexcept:
        self.begin(3, b"APPEND")
        log_argument(self.keyspace.store, data, n)
        log_done(self.keyspace.store)

    cdef void expire(self, int64_t expire_ms) noexcept:
        self.begin(3, b"PEXPIREAT")
        log_number(self.keyspace.store, expire_ms)
        log_done(self.keyspace.store)
