"""Native handlers of the XGROUP subcommands."""

from protocol.errors import CommandError, bad_subcommand
from shards.commands.stream import NO_KEY_FOR_GROUP, released_ms, unknown_group
from shards.views.stream import BAD_ID

from libc.stdint cimport int64_t, uint32_t

from protocol.buffer cimport Buffer, buffer_append
from protocol.reply cimport reply_integer
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport is_word
from shards.commands.stream_access cimport find_group, is_sign, open_stream
from shards.keyspace.entry cimport ENCODING_STREAM, EXPIRE_NONE, TYPE_STREAM
from shards.keyspace.store cimport store_pool, store_set_value
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_list
from shards.lane.events cimport (
    EVENT_XGROUP_CREATE, EVENT_XGROUP_CREATECONSUMER, EVENT_XGROUP_DELCONSUMER,
    EVENT_XGROUP_DESTROY, EVENT_XGROUP_SETID,
)
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport (
    Id, IdCursor, idcursor_entry, idcursor_next, idtree_count, idtree_seek_first,
)
from shards.types.stream cimport (
    READ_UNKNOWN, Consumer, Group, Pending, Stream, before_group, group_consumer,
    stream_add_consumer, stream_add_group, stream_new, stream_remove_consumer, stream_remove_group,
)
from shards.views.stream cimport require_bound, require_id

BUSY_GROUP = b"BUSYGROUP Consumer Group name already exists"

cdef struct Options:            # of CREATE and SETID
    bint makes_stream           # MKSTREAM
    int64_t entries_read


cdef int parse_options(const Argv *argv, bint creates, Options *options) except -1:
    cdef const Arg *option
    cdef uint32_t at = 5
    options[0] = Options(False, READ_UNKNOWN)
    while at < argv.argc:
        option = &argv.args[at]
        at += 1
        if creates and is_word(option, b"mkstream", 8):
            options.makes_stream = True
        elif is_word(option, b"entriesread", 11) and at < argv.argc:
            options.entries_read = integer_from(option + 1, NULL)
            if options.entries_read < READ_UNKNOWN:
                raise CommandError(b"ERR value for ENTRIESREAD must be positive or -1")
            at += 1
        else:
            raise bad_subcommand(arg_list(argv, 0))
    return 0


cdef inline Pool *pool_of(Shard *shard, const Argv *argv) noexcept nogil:
    return store_pool(shard.store, argv.key.database)


cdef Stream *require_stream(Shard *shard, const Argv *argv) except NULL:
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    if stream == NULL:
        raise CommandError(NO_KEY_FOR_GROUP)
    return stream


cdef Group *require_group(const Stream *stream, const Argv *argv) except NULL:
    cdef Group *group = find_group(stream, &argv.args[3])
    if group == NULL:
        raise unknown_group(arg_list(argv, 0))
    return group


cdef int create(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *name = &argv.args[3]
    cdef const Arg *text = &argv.args[4]
    cdef Options options
    parse_options(argv, True, &options)
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    if stream == NULL and not options.makes_stream:
        raise CommandError(NO_KEY_FOR_GROUP)
    if argv.argc > 8:
        raise bad_subcommand(arg_list(argv, 0))
    cdef Id id = stream.last_id if stream != NULL else Id(0, 0)
    if not is_sign(text, c"$"):
        require_id(text.data, text.length, &id)
    if find_group(stream, name) != NULL:
        raise CommandError(BUSY_GROUP)
    if stream == NULL:
        stream = stream_new(pool_of(shard, argv))
        store_set_value(shard.store, &argv.key, TYPE_STREAM, ENCODING_STREAM, stream, EXPIRE_NONE)
    stream_add_group(pool_of(shard, argv), stream, name.data, name.length, id, options.entries_read)
    shard_changed(shard, &argv.key, EVENT_XGROUP_CREATE, 1)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int set_id(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *text = &argv.args[4]
    cdef Options options
    parse_options(argv, False, &options)
    cdef Stream *stream = require_stream(shard, argv)
    cdef Group *group = require_group(stream, argv)
    if argv.argc != 5 and argv.argc != 7:
        raise bad_subcommand(arg_list(argv, 0))
    cdef Id id = stream.last_id
    if text.length and text.data[0] == c"(":    # which only a bound may have
        raise CommandError(BAD_ID)
    if not is_sign(text, c"$"):
        require_bound(text.data, text.length, True, &id)
    before_group(pool_of(shard, argv), stream, group)
    group.last_id, group.entries_read = id, options.entries_read
    shard_changed(shard, &argv.key, EVENT_XGROUP_SETID, 1)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int destroy(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Stream *stream = require_stream(shard, argv)
    cdef Group *group = find_group(stream, &argv.args[3])
    cdef bint exists = group != NULL
    if exists:
        stream_remove_group(pool_of(shard, argv), stream, group)
        shard_changed(shard, &argv.key, EVENT_XGROUP_DESTROY, 1)
    reply_integer(out, exists)
    return NATIVE_DONE


cdef int create_consumer(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *name = &argv.args[4]
    cdef Stream *stream = require_stream(shard, argv)
    cdef Group *group = require_group(stream, argv)
    cdef bint is_new = stream_add_consumer(
        pool_of(shard, argv), stream, group, name.data, name.length, ctx.now_ms) != NULL
    shard_changed(shard, &argv.key, EVENT_XGROUP_CREATECONSUMER, is_new)
    reply_integer(out, is_new)
    return NATIVE_DONE


cdef bint holds_released(const Consumer *consumer, int64_t now_ms) except -1:
    """Whether this is the consumer to which XNACK gives entries, and it has one. O(pending)"""
    cdef IdCursor cursor
    if consumer.named.length:
        return False
    cdef int64_t latest_ms = released_ms(now_ms)
    cdef bint more = idtree_seek_first(&consumer.pending, &cursor)
    while more and (<const Pending *>idcursor_entry(&cursor).value).delivered_ms > latest_ms:
        more = idcursor_next(&cursor)
    return more


cdef int delete_consumer(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Stream *stream = require_stream(shard, argv)
    cdef Group *group = require_group(stream, argv)
    cdef Consumer *consumer = group_consumer(group, argv.args[4].data, argv.args[4].length)
    # Redis has no consumer for released entries, so a cleanup of idle ones must not take them.
    if consumer == NULL or (not shard.store.replaying and holds_released(consumer, ctx.now_ms)):
        reply_integer(out, 0)
        return NATIVE_DONE
    reply_integer(out, <int64_t>idtree_count(&consumer.pending))
    stream_remove_consumer(pool_of(shard, argv), stream, group, consumer)
    shard_changed(shard, &argv.key, EVENT_XGROUP_DELCONSUMER, 1)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    add_with_context(lane, "XGROUP|CREATE", create)
    add_with_context(lane, "XGROUP|SETID", set_id)
    add_with_context(lane, "XGROUP|DESTROY", destroy)
    add_with_context(lane, "XGROUP|CREATECONSUMER", create_consumer)
    add_with_context(lane, "XGROUP|DELCONSUMER", delete_consumer)
