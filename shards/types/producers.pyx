"""The reserved group of idempotent producers; see producers.pxd."""

from libc.stdint cimport uint64_t
from libc.string cimport strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id
from shards.types.stream cimport (
    READ_UNKNOWN, Group, Stream, stream_add_consumer, stream_add_group, stream_group,
)

cdef const char *NAME = b"__shardis_idmp__"
cdef uint64_t BASE = <uint64_t>1 << 63

GROUP = <bytes>NAME
COUNTER_BASE = BASE


cdef Group *producers_find(const Stream *stream) noexcept nogil:
    return stream_group(stream, NAME, strlen(NAME))


cdef Group *open_group(Pool *pool, Stream *stream) noexcept nogil:
    stream_add_group(pool, stream, NAME, strlen(NAME), Id(BASE, 0), READ_UNKNOWN)
    return producers_find(stream)


cdef void append_number(Buffer *out, uint64_t number, int size) noexcept nogil:
    cdef unsigned char byte
    while size:
        size -= 1
        byte = <unsigned char>(number >> 8 * size)
        buffer_append(out, &byte, 1)


cdef void add_name(Pool *pool, Stream *stream, Buffer *name) noexcept nogil:
    stream_add_consumer(pool, stream, open_group(pool, stream), name.data, name.used, 0)
    buffer_free(name)


cdef void producers_add_record(Pool *pool, Stream *stream, const void *producer, size_t producer_n,
                               const void *token, size_t token_n, Id id) noexcept nogil:
    cdef Buffer name = Buffer(NULL, 0, 0)
    append_number(&name, c"r", 1)
    append_number(&name, producer_n, 4)
    buffer_append(&name, producer, producer_n)
    append_number(&name, token_n, 4)
    buffer_append(&name, token, token_n)
    append_number(&name, id.ms, 8)
    append_number(&name, id.sequence, 8)
    add_name(pool, stream, &name)


cdef void producers_add_settings(Pool *pool, Stream *stream, uint64_t duration,
                                 uint64_t maxsize) noexcept nogil:
    cdef Buffer name = Buffer(NULL, 0, 0)
    append_number(&name, c"s", 1)
    append_number(&name, duration, 4)
    append_number(&name, maxsize, 4)
    add_name(pool, stream, &name)


cdef void producers_set_counters(Pool *pool, Stream *stream, uint64_t added,
                                 uint64_t duplicates) noexcept nogil:
    open_group(pool, stream).last_id = Id(BASE | duplicates, added)
