"""Native handlers of the XINFO subcommands. They omit the group of shards/types/producers."""

from protocol.errors import NO_SUCH_KEY, CommandError, bad_subcommand
from protocol.version import REPORTED
from shards.commands.stream import unknown_group
from shards.commands.stream_producers import Producers

from libc.stdint cimport INT64_MAX, UINT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport strlen

from protocol.buffer cimport Buffer
from protocol.reply cimport reply_bulk, reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport is_word
from shards.commands.stream_access cimport find_group, open_stream
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard
from shards.types.idtree cimport (
    Id, IdCursor, IdNode, IdTree, idcursor_entry, idcursor_next, idnode_entries, idtree_count,
    idtree_seek_first,
)
from shards.types.producers cimport producers_find
from shards.types.stream cimport (
    READ_UNKNOWN, Consumer, Group, Named, NamePlace, Pending, Stream, StreamCursor, group_lag,
    names_next, stream_next, stream_seek,
)
from shards.views.stream cimport reply_entries, reply_entry, reply_id, view_of

cdef enum:
    DEFAULT_COUNT = 10          # of XINFO STREAM FULL

cdef Id LOWEST = Id(0, 0), HIGHEST = Id(UINT64_MAX, UINT64_MAX)


cdef inline void reply_map(Buffer *out, int resp, int64_t fields) noexcept nogil:
    reply_header(out, c"*" if resp == 2 else c"%", 2 * fields if resp == 2 else fields)


cdef inline void field(Buffer *out, const char *name) noexcept nogil:
    reply_bulk(out, name, strlen(name))


cdef inline void number_field(Buffer *out, const char *name, int64_t value) noexcept nogil:
    field(out, name)
    reply_integer(out, value)


cdef inline void id_field(Buffer *out, const char *name, Id id) noexcept nogil:
    field(out, name)
    reply_id(out, id)


cdef inline void name_field(Buffer *out, const Named *named) noexcept nogil:
    field(out, b"name")
    reply_bulk(out, named.name, named.length)


cdef void position_fields(Buffer *out, int resp, const Stream *stream,
                          const Group *group) noexcept nogil:
    """Three fields. A counter that is unknown is null."""
    cdef int64_t lag
    id_field(out, b"last-delivered-id", group.last_id)
    field(out, b"entries-read")
    if group.entries_read == READ_UNKNOWN:
        reply_null(out, resp)
    else:
        reply_integer(out, group.entries_read)
    field(out, b"lag")
    if group_lag(stream, group, &lag):
        reply_integer(out, lag)
    else:
        reply_null(out, resp)


cdef Stream *require_stream(Shard *shard, const Argv *argv) except NULL:
    cdef Stream *stream = open_stream(shard, &argv.key, False)
    if stream == NULL:
        raise CommandError(NO_SUCH_KEY)
    return stream


cdef inline int64_t since(int64_t time_ms, int64_t now_ms) noexcept nogil:
    """A restored stream may have any times."""
    return now_ms - min(max(time_ms, now_ms - INT64_MAX), now_ms)


cdef int xinfo_consumers(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Group *group = find_group(require_stream(shard, argv), &argv.args[3])
    cdef NamePlace place = NamePlace(0, 0)
    cdef const Consumer *consumer
    if group == NULL:
        raise unknown_group(arg_list(argv, 0))
    reply_header(out, c"*", group.consumers.count)
    while (consumer := <const Consumer *>names_next(&group.consumers, &place)) != NULL:
        reply_map(out, shard.resp, 4)
        name_field(out, &consumer.named)
        number_field(out, b"pending", <int64_t>idtree_count(&consumer.pending))
        number_field(out, b"idle", since(consumer.seen_ms, ctx.now_ms))
        number_field(out, b"inactive",
                     -1 if consumer.active_ms == -1 else since(consumer.active_ms, ctx.now_ms))
    return NATIVE_DONE


cdef int xinfo_groups(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Stream *stream = require_stream(shard, argv)
    cdef const Group *reserved = producers_find(stream)
    cdef NamePlace place = NamePlace(0, 0)
    cdef const Group *group
    reply_header(out, c"*", stream.groups.count - (reserved != NULL))
    while (group := <const Group *>names_next(&stream.groups, &place)) != NULL:
        if group != reserved:
            reply_map(out, shard.resp, 6)
            name_field(out, &group.named)
            number_field(out, b"consumers", group.consumers.count)
            number_field(out, b"pending", <int64_t>idtree_count(&group.pending))
            position_fields(out, shard.resp, stream, group)
    return NATIVE_DONE


# XINFO STREAM

cdef int64_t parse_full(const Argv *argv) except -1:
    """Parse `FULL [COUNT count]`, and return the count. 0 means no limit."""
    if argv.argc not in (4, 6) or not is_word(&argv.args[3], b"full", 4) or (
            argv.argc == 6 and not is_word(&argv.args[4], b"count", 5)):
        raise bad_subcommand(arg_list(argv, 0))
    cdef int64_t count = integer_from(&argv.args[5], NULL) if argv.argc == 6 else -1
    return count if count >= 0 else DEFAULT_COUNT


cdef int64_t tree_nodes(const IdNode *node, int height) noexcept nogil:
    cdef int64_t count = node != NULL
    cdef uint32_t i
    if count and height:
        for i in range(node.count):
            count += tree_nodes(<const IdNode *>idnode_entries(node)[i].value, height - 1)
    return count


cdef void edge_field(Buffer *out, int resp, const char *name, const Stream *stream,
                     bint is_last) noexcept nogil:
    cdef StreamCursor entry
    field(out, name)
    stream_seek(stream, LOWEST, HIGHEST, is_last, &entry)
    if stream_next(&entry):
        reply_entry(out, &entry)
    else:
        reply_null(out, resp)


cdef void pending_fields(Buffer *out, const IdTree *tree, uint64_t limit,
                         bint with_owners) noexcept nogil:
    """Two fields: a PEL's size, and its first entries."""
    cdef uint64_t count = min(limit, idtree_count(tree)) if limit else idtree_count(tree)
    cdef const Pending *pending
    cdef IdCursor cursor
    number_field(out, b"pel-count", <int64_t>idtree_count(tree))
    field(out, b"pending")
    reply_header(out, c"*", <int64_t>count)
    idtree_seek_first(tree, &cursor)
    for _ in range(count):
        pending = <const Pending *>idcursor_entry(&cursor).value
        reply_header(out, c"*", 3 + with_owners)
        reply_id(out, idcursor_entry(&cursor).id)
        if with_owners:
            reply_bulk(out, pending.consumer.named.name, pending.consumer.named.length)
        reply_integer(out, pending.delivered_ms)
        reply_integer(out, <int64_t>pending.deliveries)
        idcursor_next(&cursor)


cdef void reply_full_group(Buffer *out, int resp, const Stream *stream, const Group *group,
                           uint64_t limit) noexcept nogil:
    cdef NamePlace place = NamePlace(0, 0)
    cdef const Consumer *consumer
    reply_map(out, resp, 7)
    name_field(out, &group.named)
    position_fields(out, resp, stream, group)
    pending_fields(out, &group.pending, limit, True)
    field(out, b"consumers")
    reply_header(out, c"*", group.consumers.count)
    while (consumer := <const Consumer *>names_next(&group.consumers, &place)) != NULL:
        reply_map(out, resp, 5)
        name_field(out, &consumer.named)
        number_field(out, b"seen-time", consumer.seen_ms)
        number_field(out, b"active-time", consumer.active_ms)
        pending_fields(out, &consumer.pending, limit, False)


cdef int xinfo_stream(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Stream *stream = require_stream(shard, argv)
    cdef bint is_full = argv.argc > 3
    cdef uint64_t limit = <uint64_t>parse_full(argv) if is_full else 0
    cdef const Group *reserved = producers_find(stream)
    cdef int64_t groups = stream.groups.count - (reserved != NULL)
    cdef NamePlace place = NamePlace(0, 0)
    cdef const Group *group
    cdef dict producers = {}
    # Clients for older versions may reject unknown fields, so below 8.6 a stream has those of IDMP
    # only once it has used it.
    if reserved != NULL or REPORTED.has_86:
        view = view_of(ctx.keyspace, &argv.key)
        producers = Producers(ctx, view, arg_bytes(&argv.args[2])).describe()

    reply_map(out, shard.resp, (9 if is_full else 10) + len(producers))
    number_field(out, b"length", <int64_t>stream.length)
    number_field(out, b"radix-tree-keys", <int64_t>idtree_count(&stream.nodes))
    number_field(out, b"radix-tree-nodes", tree_nodes(stream.nodes.root, stream.nodes.height))
    id_field(out, b"last-generated-id", stream.last_id)
    id_field(out, b"max-deleted-entry-id", stream.max_deleted_id)
    number_field(out, b"entries-added", <int64_t>stream.entries_added)
    id_field(out, b"recorded-first-entry-id", stream.first_id)
    for name, number in producers.items():
        number_field(out, <bytes>name, number)
    if not is_full:
        number_field(out, b"groups", groups)
        edge_field(out, shard.resp, b"first-entry", stream, False)
        edge_field(out, shard.resp, b"last-entry", stream, True)
        return NATIVE_DONE
    field(out, b"entries")
    reply_entries(out, stream, LOWEST, HIGHEST, limit, False)
    field(out, b"groups")
    reply_header(out, c"*", groups)
    while (group := <const Group *>names_next(&stream.groups, &place)) != NULL:
        if group != reserved:
            reply_full_group(out, shard.resp, stream, group, limit)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    add_with_context(lane, "XINFO|CONSUMERS", xinfo_consumers)
    add_with_context(lane, "XINFO|GROUPS", xinfo_groups)
    add_with_context(lane, "XINFO|STREAM", xinfo_stream)
