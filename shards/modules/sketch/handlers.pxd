"""Key access and replies for the native handlers of module types that publish no events."""

from libc.stdint cimport int64_t
from libc.string cimport strlen

from protocol.buffer cimport Buffer, buffer_append
from protocol.numbers cimport format_double
from protocol.reply cimport reply_bulk, reply_header, reply_integer
from shards.commands.arguments_native cimport fail
from shards.commands.common_native cimport reply_wrong_type
from shards.keyspace.entry cimport EXPIRE_NONE, Entry, EntryType, entry_pointer, entry_type
from shards.keyspace.store cimport store_pool, store_set_value
from shards.lane.events cimport EVENT_NONE
from shards.lane.handler cimport NATIVE_DONE, Argv, Shard, shard_changed
from shards.memory.allocation cimport Pool
from shards.types.datatype cimport ENCODING_MODULE


cdef inline Pool *pool_of(Shard *shard, const Argv *argv) noexcept:
    return store_pool(shard.store, argv.key.database)


cdef inline void *value_if(const Entry *entry, EntryType type) noexcept:
    """NULL for a missing key, or one of another type."""
    return entry_pointer(entry) if entry != NULL and entry_type(entry) == type else NULL


cdef inline void *value_or_error(const Entry *entry, EntryType type, Buffer *out,
                                 const char *missing) noexcept:
    """NULL after writing WRONGTYPE or the error for a missing key."""
    if entry == NULL:
        fail(out, missing)
    elif entry_type(entry) != type:
        reply_wrong_type(out)
    return value_if(entry, type)


cdef inline void mark_changed(Shard *shard, const Argv *argv) noexcept:
    shard_changed(shard, &argv.key, EVENT_NONE, 1)


cdef inline void create_key(Shard *shard, const Argv *argv, EntryType type, void *value) noexcept:
    store_set_value(shard.store, &argv.key, type, ENCODING_MODULE, value, EXPIRE_NONE)
    mark_changed(shard, argv)


cdef inline int reply_status(Buffer *out, const char *text) noexcept nogil:
    buffer_append(out, b"+", 1)
    buffer_append(out, text, strlen(text))
    buffer_append(out, b"\r\n", 2)
    return NATIVE_DONE


cdef inline void reply_boolean(int resp, Buffer *out, bint value) noexcept nogil:
    if resp == 2:
        reply_integer(out, value)
    elif value:
        buffer_append(out, b"#t\r\n", 4)
    else:
        buffer_append(out, b"#f\r\n", 4)


cdef inline void reply_double(int resp, Buffer *out, double value) noexcept nogil:
    cdef char text[128]
    cdef int n = format_double(text, value)
    if resp == 2:
        reply_bulk(out, text, n)
    else:
        buffer_append(out, b",", 1)
        buffer_append(out, text, n)
        buffer_append(out, b"\r\n", 2)


cdef inline void reply_map(int resp, Buffer *out, int64_t count) noexcept nogil:
    if resp == 2:
        reply_header(out, c"*", 2 * count)
    else:
        reply_header(out, c"%", count)


cdef inline void reply_field(Buffer *out, const char *name, int64_t value) noexcept nogil:
    reply_status(out, name)
    reply_integer(out, value)
