"""What the native handlers of stream commands share."""

from libc.stdint cimport UINT64_MAX

from shards.commands.common_native cimport raise_wrong_type
from shards.keyspace.entry cimport TYPE_STREAM, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport Key, store_read, store_write
from shards.lane.effects cimport log_argument
from shards.lane.handler cimport Arg, Shard
from shards.types.idtree cimport Id
from shards.types.stream cimport Group, Stream, stream_group
from shards.views.stream cimport format_id


cdef inline Stream *open_stream(Shard *shard, const Key *key, bint write) except? NULL:
    """NULL: the key does not exist. Raises CommandError for another type."""
    cdef Entry *entry = (
        store_write(shard.store, key) if write else store_read(shard.store, key, True))
    if entry == NULL:
        return NULL
    if entry_type(entry) != TYPE_STREAM:
        raise_wrong_type()
    return <Stream *>entry_pointer(entry)


cdef inline Group *find_group(const Stream *stream, const Arg *name) noexcept nogil:
    return stream_group(stream, name.data, name.length) if stream != NULL else NULL


cdef inline bint is_sign(const Arg *arg, char sign) noexcept nogil:
    """Whether an argument is this character. As in Redis, a NUL ends it."""
    return arg.length != 0 and arg.data[0] == sign and (arg.length == 1 or arg.data[1] == 0)


cdef inline bint is_highest(Id id) noexcept nogil:
    return id.ms == UINT64_MAX and id.sequence == UINT64_MAX


cdef inline void log_id(Shard *shard, Id id) noexcept nogil:
    cdef char text[48]
    log_argument(shard.store, text, <size_t>format_id(text, id))
