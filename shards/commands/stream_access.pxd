"""What the native handlers of stream commands share."""

from libc.stdint cimport UINT64_MAX, int64_t

from shards.commands.common_native cimport raise_wrong_type
from shards.keyspace.entry cimport TYPE_STREAM, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport Key, store_read, store_write
from shards.lane.effects cimport log_argument
from shards.lane.handler cimport Arg, Shard, shard_log, shard_log_number
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id
from shards.types.stream cimport (
    Consumer, Group, Named, Pending, Stream, before_consumer, group_consumer, stream_add_consumer,
    stream_group,
)
from shards.views.stream cimport format_id, format_number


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


cdef inline Consumer *see_consumer(Pool *pool, Stream *stream, Group *group, const Arg *name,
                                   int64_t now_ms, bint *is_new) noexcept nogil:
    """Update a consumer's seen time, creating it if needed. The caller may change it further."""
    cdef Consumer *consumer = group_consumer(group, name.data, name.length)
    is_new[0] = consumer == NULL
    if consumer == NULL:
        consumer = stream_add_consumer(pool, stream, group, name.data, name.length, now_ms)
    before_consumer(pool, stream, group, consumer)
    consumer.seen_ms = now_ms
    return consumer


cdef inline bint is_sign(const Arg *arg, char sign) noexcept nogil:
    """Whether an argument is this character. As in Redis, a NUL ends it."""
    return arg.length != 0 and arg.data[0] == sign and (arg.length == 1 or arg.data[1] == 0)


cdef inline bint is_highest(Id id) noexcept nogil:
    return id.ms == UINT64_MAX and id.sequence == UINT64_MAX


cdef inline void log_id(Shard *shard, Id id) noexcept nogil:
    cdef char text[48]
    log_argument(shard.store, text, <size_t>format_id(text, id))


cdef inline void log_name(Shard *shard, const Named *named) noexcept nogil:
    log_argument(shard.store, named.name, named.length)


cdef inline void log_claim(Shard *shard, const Key *key, const Group *group, Id id,
                           const Pending *pending) noexcept nogil:
    """Log a pending entry's owner, delivery time and delivery count as an idempotent XCLAIM.

    If the entry has been deleted from the stream, that XCLAIM removes it from the PEL instead.
    """
    cdef char text[24]
    shard_log(shard, 14, b"XCLAIM", 6)
    log_argument(shard.store, key.data, key.length)
    log_name(shard, &group.named)
    log_name(shard, &pending.consumer.named)
    log_argument(shard.store, b"0", 1)
    log_id(shard, id)
    log_argument(shard.store, b"TIME", 4)
    shard_log_number(shard, pending.delivered_ms)
    log_argument(shard.store, b"RETRYCOUNT", 10)
    log_argument(shard.store, text, <size_t>format_number(text, pending.deliveries))
    log_argument(shard.store, b"FORCE", 5)
    log_argument(shard.store, b"JUSTID", 6)
    log_argument(shard.store, b"LASTID", 6)
    log_id(shard, group.last_id)


cdef inline void log_consumer(Shard *shard, const Key *key, const Group *group,
                              const Consumer *consumer) noexcept nogil:
    """Log a consumer's creation. That is only needed if no logged claim implies it."""
    shard_log(shard, 5, b"XGROUP", 6)
    log_argument(shard.store, b"CREATECONSUMER", 14)
    log_argument(shard.store, key.data, key.length)
    log_name(shard, &group.named)
    log_name(shard, &consumer.named)


cdef inline void log_position(Shard *shard, const Key *key, const Group *group) noexcept nogil:
    shard_log(shard, 7, b"XGROUP", 6)
    log_argument(shard.store, b"SETID", 5)
    log_argument(shard.store, key.data, key.length)
    log_name(shard, &group.named)
    log_id(shard, group.last_id)
    log_argument(shard.store, b"ENTRIESREAD", 11)
    shard_log_number(shard, group.entries_read)
