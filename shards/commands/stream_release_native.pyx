"""The native handler of XNACK, which stream_release.py declares.

RDB version 11 needs an owner for every pending entry, so released entries belong to a consumer with
an empty name.
"""

from protocol.errors import CommandError, quoted
from shards.commands.stream import no_group, released_ms, shown

from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer
from protocol.reply cimport reply_integer
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport is_word
from shards.commands.stream_access cimport find_group, log_claim, open_stream, see_consumer
from shards.keyspace.store cimport store_pool
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.events cimport EVENT_GROUP_STATE
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_logs,
)
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id
from shards.types.stream cimport (
    Consumer, Group, Pending, Stream, pending_find, stream_assign, stream_has,
)
from shards.views.stream cimport require_id

BAD_COUNT = b"ERR numids must be a positive integer"

cdef enum Mode:
    SILENT
    FAIL
    FATAL

cdef struct Release:
    Mode mode
    const Arg *ids
    int64_t count
    int64_t retry_count         # -1: none is given
    bint force


cdef Mode mode_named(const Arg *name) except *:
    if is_word(name, b"silent", 6):
        return SILENT
    if is_word(name, b"fail", 4):
        return FAIL
    if is_word(name, b"fatal", 5):
        return FATAL
    raise CommandError(b"ERR mode must be SILENT, FAIL, or FATAL")


cdef int parse(const Argv *argv, Release *release) except -1:
    cdef const Arg *option
    cdef uint32_t at = 4
    cdef Id id
    release[0] = Release(mode_named(&argv.args[3]), NULL, 0, -1, False)
    while at < argv.argc:
        option = &argv.args[at]
        at += 1
        if is_word(option, b"ids", 3) and at < argv.argc:
            release.ids, release.count = option + 2, integer_from(option + 1, BAD_COUNT)
            if release.count < 1:
                raise CommandError(BAD_COUNT)
            if release.count >= <int64_t>(argv.argc - at):
                raise CommandError(b"ERR number of IDs doesn't match numids")
            at += 1 + <uint32_t>release.count
        elif is_word(option, b"retrycount", 10) and at < argv.argc:
            release.retry_count = integer_from(option + 1, NULL)
            if release.retry_count < 0:
                raise CommandError(b"ERR Invalid RETRYCOUNT value, must be >= 0")
            at += 1
        elif is_word(option, b"force", 5):
            release.force = True
        else:
            raise CommandError(b"ERR Unrecognized XNACK option '%s'" % quoted(arg_bytes(option)))
    if release.count == 0:
        raise CommandError(b"ERR syntax error, expected IDS keyword")
    for option in release.ids[:release.count]:
        require_id(option.data, option.length, &id)
    return 0


cdef uint64_t deliveries_after(const Release *release, uint64_t before) noexcept nogil:
    if release.retry_count >= 0:
        return <uint64_t>release.retry_count
    if release.mode == SILENT:
        return before - (before > 0)
    return <uint64_t>INT64_MAX if release.mode == FATAL else before


cdef Consumer *no_owner(Pool *pool, Stream *stream, Group *group, int64_t now_ms) noexcept nogil:
    cdef Arg name = Arg(b"", 0)
    cdef bint is_new
    cdef Consumer *consumer = see_consumer(pool, stream, group, &name, now_ms, &is_new)
    consumer.active_ms = now_ms
    return consumer


cdef int log_release(Context ctx, const Argv *argv, Id id, uint64_t deliveries) except -1:
    """Log an XNACK for a deleted entry, because an XCLAIM would remove it from the PEL."""
    cdef list args = [arg_bytes(&argv.args[i]) for i in range(4)]
    text = shown((id.ms, id.sequence))
    ctx.propagate([*args, b"IDS", b"1", text, b"RETRYCOUNT", b"%d" % deliveries])
    return 0


cdef int xnack(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    cdef Group *group = find_group(stream, &argv.args[2])
    cdef uint64_t deliveries, released = 0
    cdef const Arg *text
    cdef Pending *pending
    cdef Release release
    cdef Id id
    cdef bint exists
    # A replayed XNACK does not say when it ran. Like Redis, take 0 then.
    cdef int64_t delivered_ms, now_released_ms = 0 if ctx.replaying else released_ms(ctx.now_ms)
    if group == NULL:
        raise no_group(arg_bytes(&argv.args[1]), arg_bytes(&argv.args[2]))
    parse(argv, &release)
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    for text in release.ids[:release.count]:
        require_id(text.data, text.length, &id)
        pending = pending_find(group, id)
        exists = stream_has(stream, id)
        if pending == NULL and not (release.force and exists):
            continue
        deliveries = deliveries_after(&release, 0 if pending == NULL else pending.deliveries)
        pending = stream_assign(pool, stream, group, id, no_owner(pool, stream, group, ctx.now_ms))
        delivered_ms = now_released_ms if exists else 0     # else it is logged as an XNACK
        pending.delivered_ms, pending.deliveries = delivered_ms, deliveries
        if shard_logs(shard) and exists:
            log_claim(shard, &argv.key, group, id, pending)
        elif shard_logs(shard):
            log_release(ctx, argv, id, deliveries)
        released += 1
    shard_changed(shard, &argv.key, EVENT_GROUP_STATE, released)
    reply_integer(out, <int64_t>released)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this native handler to a shard's lane."""
    add_with_context(lane, "XNACK", xnack)
