"""Native handlers of XCLAIM and XAUTOCLAIM."""

from protocol.errors import SYNTAX, CommandError, quoted
from shards.commands.stream import no_group

from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.reply cimport insert_header, reply_header
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport is_word
from shards.commands.stream_access cimport (
    find_group, log_claim, log_consumer, log_position, open_stream, see_consumer,
)
from shards.keyspace.store cimport Key, store_changing, store_pool, store_read
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes
from shards.lane.effects cimport log_nothing
from shards.lane.events cimport EVENT_GROUP_STATE, EVENT_XGROUP_CREATECONSUMER
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_logs,
)
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport (
    SEEK_GREATER, SEEK_GREATER_OR_EQUAL, Id, IdCursor, id_compare, idcursor_entry, idtree_seek,
)
from shards.types.stream cimport (
    Consumer, Group, Pending, Stream, StreamCursor, before_group, group_advance, id_increment,
    pending_find, stream_acknowledge, stream_assign, stream_next, stream_seek,
)
from shards.views.stream cimport parse_id, reply_entry, reply_id, require_bound, require_id

cdef enum:
    DEFAULT_COUNT = 100
    SCANS_PER_CLAIM = 10        # XAUTOCLAIM scans at most this many times COUNT entries

cdef int64_t COUNT_MAX = INT64_MAX // 16

cdef struct Claim:
    # The arguments
    int64_t idle_ms
    int64_t delivered_ms
    int64_t deliveries          # RETRYCOUNT; if negative, the count is incremented unless JUSTID
    bint force
    bint only_ids               # JUSTID
    Id last_id                  # XCLAIM's LASTID
    Id start                    # XAUTOCLAIM's
    int64_t count               # likewise
    # What it works on
    int64_t now_ms
    const Key *key
    Pool *pool
    Stream *stream
    Group *group
    Consumer *consumer
    bint is_new                 # the consumer
    # The entries so far
    int64_t claimed
    int64_t dropped             # from the PEL, because the stream no longer has them


cdef void begin(Claim *claim, const Argv *argv, int64_t now_ms) noexcept nogil:
    memset(claim, 0, sizeof(Claim))
    claim.key = &argv.key
    claim.now_ms = claim.delivered_ms = now_ms
    claim.deliveries = -1


cdef int open_group(Shard *shard, const Argv *argv, Claim *claim) except -1:
    """As in Redis, the lookup counts as a read."""
    claim.stream = open_stream(shard, claim.key, False)
    claim.group = find_group(claim.stream, &argv.args[2])
    if claim.group == NULL:
        raise no_group(arg_bytes(&argv.args[1]), arg_bytes(&argv.args[2]))
    claim.pool = store_pool(shard.store, claim.key.database)
    return 0


cdef void open_consumer(Shard *shard, const Argv *argv, Claim *claim) noexcept nogil:
    """This makes the command's first change, so it must follow all checks."""
    store_changing(shard.store, claim.key)
    claim.consumer = see_consumer(
        claim.pool, claim.stream, claim.group, &argv.args[3], claim.now_ms, &claim.is_new)
    if claim.is_new:
        log_nothing(shard.store)
        shard_changed(shard, claim.key, EVENT_XGROUP_CREATECONSUMER, 1)


cdef bint claim_entry(Shard *shard, Claim *claim, Id id, Pending *pending,
                      Buffer *out) noexcept nogil:
    """Claim an entry if it qualifies, and reply with it. `pending` is NULL if it is not pending.

    False: the stream has no such entry, so it is no longer pending either.
    """
    cdef StreamCursor entry
    stream_seek(claim.stream, id, id, False, &entry)
    if not stream_next(&entry):
        if pending != NULL:
            if shard_logs(shard):
                log_claim(shard, claim.key, claim.group, id, pending)
            stream_acknowledge(claim.pool, claim.stream, claim.group, id)
            claim.dropped += 1
        return False
    if pending == NULL and not claim.force:
        return True
    if (pending != NULL and claim.idle_ms > 0
            and pending.delivered_ms > claim.now_ms - claim.idle_ms):
        return True
    cdef uint64_t deliveries = <uint64_t>claim.deliveries
    if claim.deliveries < 0:
        # An entry that was not pending counts as delivered once.
        deliveries = 1 if pending == NULL else min(pending.deliveries, <uint64_t>INT64_MAX)
        deliveries += not claim.only_ids and deliveries < <uint64_t>INT64_MAX
    pending = stream_assign(claim.pool, claim.stream, claim.group, id, claim.consumer)
    pending.delivered_ms, pending.deliveries = claim.delivered_ms, deliveries
    claim.consumer.active_ms = claim.now_ms
    claim.claimed += 1
    if claim.only_ids:
        reply_id(out, id)
    else:
        reply_entry(out, &entry)
    if shard_logs(shard):
        log_claim(shard, claim.key, claim.group, id, pending)
    return True


cdef void finish(Shard *shard, const Claim *claim, bint has_moved) noexcept nogil:
    """Report the changes, and log those that no logged claim implies."""
    cdef uint64_t changes = <uint64_t>(claim.claimed + claim.dropped)
    if has_moved and changes == 0:
        changes = 1
        log_position(shard, claim.key, claim.group)
    if claim.is_new and claim.claimed == 0:
        log_consumer(shard, claim.key, claim.group, claim.consumer)
    shard_changed(shard, claim.key, EVENT_GROUP_STATE, changes)


# XCLAIM

cdef int parse_options(const Argv *argv, uint32_t at, Claim *claim) except -1:
    """A delivery time in the future or before 1970 means now."""
    cdef const Arg *option
    cdef int64_t value
    while at < argv.argc:
        option = &argv.args[at]
        at += 1
        if is_word(option, b"force", 5):
            claim.force = True
        elif is_word(option, b"justid", 6):
            claim.only_ids = True
        elif is_word(option, b"idle", 4) and at < argv.argc:
            value = integer_from(option + 1, b"ERR Invalid IDLE option argument for XCLAIM")
            claim.delivered_ms = claim.now_ms - (value if 0 <= value <= claim.now_ms else 0)
            at += 1
        elif is_word(option, b"time", 4) and at < argv.argc:
            value = integer_from(option + 1, b"ERR Invalid TIME option argument for XCLAIM")
            claim.delivered_ms = value if 0 <= value <= claim.now_ms else claim.now_ms
            at += 1
        elif is_word(option, b"retrycount", 10) and at < argv.argc:
            claim.deliveries = integer_from(
                option + 1, b"ERR Invalid RETRYCOUNT option argument for XCLAIM")
            at += 1
        elif is_word(option, b"lastid", 6) and at < argv.argc:
            require_id(option[1].data, option[1].length, &claim.last_id)
            at += 1
        else:
            raise CommandError(b"ERR Unrecognized XCLAIM option '%s'" % quoted(arg_bytes(option)))
    return 0


cdef inline bint read_id(const Arg *text, Id *id) noexcept nogil:
    return parse_id(text.data, text.length, 0, id, NULL)


cdef bint is_next_entry(const Claim *claim, Id id) noexcept nogil:
    """Whether the group would read this entry next. It must be after the group's last ID."""
    cdef StreamCursor entry
    cdef Id low = claim.group.last_id
    id_increment(&low)
    stream_seek(claim.stream, low, id, False, &entry)
    return stream_next(&entry) and id_compare(entry.id, id) == 0


cdef int xclaim(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef size_t start = out.used
    cdef uint32_t at, end = 5
    cdef Claim claim
    cdef Id id
    begin(&claim, argv, ctx.now_ms)
    open_group(shard, argv, &claim)
    claim.idle_ms = integer_from(&argv.args[4], b"ERR Invalid min-idle-time argument for XCLAIM")
    while end < argv.argc and read_id(&argv.args[end], &id):
        end += 1
    parse_options(argv, end, &claim)

    open_consumer(shard, argv, &claim)
    cdef bint moves = id_compare(claim.last_id, claim.group.last_id) > 0
    if moves:
        before_group(claim.pool, claim.stream, claim.group)
        # XREADGROUP is propagated as one XCLAIM per entry, which lacks the group's entries-read
        # counter. Recognize such an XCLAIM on replay, and advance the counter as the read did.
        if (shard.store.replaying and claim.deliveries == 1 and end == 6
                and read_id(&argv.args[5], &id) and id_compare(id, claim.last_id) == 0
                and is_next_entry(&claim, id)):
            group_advance(claim.stream, claim.group, id)
        else:
            claim.group.last_id = claim.last_id
    for at in range(5, end):
        read_id(&argv.args[at], &id)
        claim_entry(shard, &claim, id, pending_find(claim.group, id), out)
    finish(shard, &claim, moves)
    insert_header(out, start, claim.claimed)
    return NATIVE_DONE


# XAUTOCLAIM

cdef int parse_scan(const Argv *argv, Claim *claim) except -1:
    cdef const Arg *option
    cdef uint32_t at = 6
    claim.idle_ms = integer_from(
        &argv.args[4], b"ERR Invalid min-idle-time argument for XAUTOCLAIM")
    require_bound(argv.args[5].data, argv.args[5].length, True, &claim.start)
    claim.count = DEFAULT_COUNT
    while at < argv.argc:
        option = &argv.args[at]
        at += 1
        if is_word(option, b"count", 5) and at < argv.argc:
            claim.count = integer_from(option + 1, b"ERR COUNT must be > 0")
            if not 1 <= claim.count <= COUNT_MAX:
                raise CommandError(b"ERR COUNT must be > 0")
            at += 1
        elif is_word(option, b"justid", 6):
            claim.only_ids = True
        else:
            raise CommandError(SYNTAX)
    return 0


cdef void append_array(Buffer *out, int64_t count, Buffer *elements) noexcept nogil:
    """Reply with these elements, and free them."""
    reply_header(out, c"*", count)
    buffer_append(out, elements.data, elements.used)
    buffer_free(elements)


cdef int xautoclaim(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Buffer claimed = Buffer(NULL, 0, 0), dropped = Buffer(NULL, 0, 0)
    cdef IdCursor cursor
    cdef Claim claim
    cdef Id id
    begin(&claim, argv, ctx.now_ms)
    try:
        parse_scan(argv, &claim)
    except CommandError:
        store_read(shard.store, &argv.key, True)    # Redis counts a lookup before it parses
        raise
    open_group(shard, argv, &claim)

    open_consumer(shard, argv, &claim)
    cdef int64_t scans = claim.count * SCANS_PER_CLAIM
    cdef bint more = idtree_seek(&claim.group.pending, claim.start, SEEK_GREATER_OR_EQUAL, &cursor)
    while more and scans and claim.claimed + claim.dropped < claim.count:
        scans -= 1
        id = idcursor_entry(&cursor).id
        if not claim_entry(shard, &claim, id, <Pending *>idcursor_entry(&cursor).value, &claimed):
            reply_id(&dropped, id)
        more = idtree_seek(&claim.group.pending, id, SEEK_GREATER, &cursor)
    reply_header(out, c"*", 3)
    reply_id(out, idcursor_entry(&cursor).id if more else Id(0, 0))
    append_array(out, claim.claimed, &claimed)
    append_array(out, claim.dropped, &dropped)
    finish(shard, &claim, False)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    add_with_context(lane, "XCLAIM", xclaim)
    add_with_context(lane, "XAUTOCLAIM", xautoclaim)
