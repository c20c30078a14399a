"""Native handlers of the commands that read and acknowledge stream entries."""

from protocol.errors import SYNTAX, CommandError
from protocol.version import REPORTED
from shards.commands.stream import NEW_WITHOUT_GROUP, no_group
from shards.commands.stream_claims import watch
from shards.views.stream_search import idlest

from libc.stdint cimport INT64_MAX, UINT64_MAX, int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer, buffer_append
from protocol.reply cimport (
    insert_header, reply_bulk, reply_bulk_integer, reply_header, reply_integer, reply_null,
    reply_null_array,
)
from shards.arguments.read_limits cimport is_within
from shards.commands.arguments_native cimport integer_from
from shards.commands.common_native cimport NEVER_WAITS, is_word, wait_for
from shards.commands.stream_access cimport (
    find_group, is_highest, is_sign, log_claim, log_consumer, log_position, open_stream,
    see_consumer,
)
from shards.keyspace.entry cimport TYPE_STREAM, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport Key, store_changing, store_pool
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.effects cimport log_nothing
from shards.lane.events cimport EVENT_GROUP_STATE, EVENT_XGROUP_CREATECONSUMER
from shards.lane.handler cimport (
    NATIVE_BLOCKS, NATIVE_DONE, WANTS_STREAM, Arg, Argv, NativeLane, Shard, key_at, shard_changed,
    shard_logs, shard_notify,
)
from shards.lane.wall_clock cimport wall_ms
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport (
    SEEK_GREATER_OR_EQUAL, Id, IdCursor, IdTree, id_compare, idcursor_entry, idcursor_next,
    idtree_count, idtree_seek, idtree_seek_first, idtree_seek_last,
)
from shards.types.stream cimport (
    Consumer, Group, NamePlace, Pending, Stream, StreamCursor, before_group, before_pending,
    group_advance, group_consumer, id_increment, names_next, stream_acknowledge, stream_assign,
    stream_next, stream_seek, stream_top,
)
from shards.views.stream cimport (
    reply_entries, reply_entry, reply_id, require_bound, require_id, view_of,
)

LAST_IN_GROUP = (
    b"ERR The %s ID is meaningless in the context of XREADGROUP: you want to read the history of "
    b"this consumer by specifying a proper ID, or use the > ID to get new messages. The %s ID "
    b"would just return an empty result set."
)
ONLY_IN_GROUP = b"ERR The %s option is only supported by XREADGROUP. You called XREAD instead."
UNBALANCED = (
    b"ERR Unbalanced '%s' list of streams: for each stream key an ID or '%s' must be specified.")

cdef Id HIGHEST = Id(UINT64_MAX, UINT64_MAX)

cdef struct Reading:                # the arguments of XREAD and XREADGROUP
    uint32_t keys_at
    uint32_t streams                # so many keys, then so many IDs
    uint64_t count                  # per stream
    uint64_t entries_max            # MAXCOUNT, for all streams
    uint64_t bytes_max              # MAXSIZE
    const Arg *group                # NULL for XREAD; the consumer follows it
    bint no_ack
    int64_t deadline_ms             # 0: none; NEVER_WAITS without BLOCK
    int64_t idle_ms                 # -1 without CLAIM
    bint is_preview                 # it changes nothing
    uint64_t entries                # in the reply so far
    size_t start                    # the reply's size is the buffer's beyond this

cdef struct Source:                 # one of their streams
    Key key
    const Arg *position             # its ID argument
    Id after                        # that ID; the highest for `$`, `+` and `>`
    Stream *stream                  # NULL: the key does not exist
    Group *group
    Consumer *consumer
    Pool *pool


cdef int xlen(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Stream *stream = open_stream(shard, &argv.key, False)
    reply_integer(out, <int64_t>stream.length if stream != NULL else 0)
    return NATIVE_DONE


cdef int reply_interval(Shard *shard, const Argv *argv, Buffer *out, bint reverse) except -1:
    cdef const Arg *args = argv.args
    cdef Id low, high
    cdef int64_t count = INT64_MAX
    cdef uint32_t at
    require_bound(args[2 + reverse].data, args[2 + reverse].length, True, &low)
    require_bound(args[3 - reverse].data, args[3 - reverse].length, False, &high)
    for at in range(4, argv.argc, 2):
        if at + 1 == argv.argc or not is_word(&args[at], b"count", 5):
            raise CommandError(SYNTAX)
        count = integer_from(&args[at + 1], NULL)
    cdef const Stream *stream = open_stream(shard, &argv.key, False)
    if stream == NULL:
        reply_header(out, c"*", 0)
    elif count <= 0:
        reply_null_array(out, shard.resp)
    else:
        reply_entries(out, stream, low, high, <uint64_t>count, reverse)
    return NATIVE_DONE


cdef int xrange_(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return reply_interval(shard, argv, out, False)


cdef int xrevrange(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return reply_interval(shard, argv, out, True)


# XREAD and XREADGROUP

cdef int64_t deadline_from(const Arg *arg, int64_t now_ms) except -1:
    cdef int64_t timeout_ms = integer_from(arg, b"ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError(b"ERR timeout is negative")
    if timeout_ms > INT64_MAX - now_ms:
        raise CommandError(b"ERR timeout is out of range")
    return timeout_ms + now_ms if timeout_ms else 0


cdef uint64_t limit_from(const Arg *arg, const char *option) except 0:
    cdef int64_t limit = integer_from(arg, NULL)
    if limit <= 0:
        raise CommandError(b"ERR %s must be a positive integer" % option)
    return <uint64_t>limit


cdef int require_grouped(bint grouped, const char *option) except -1:
    if not grouped:
        raise CommandError(ONLY_IN_GROUP % option)
    return 0


cdef int parse_reading(const Shard *shard, const Argv *argv, bint grouped,
                       Reading *reading) except -1:
    cdef const Arg *arg
    cdef uint32_t at = 1, more
    cdef int64_t count = 0
    reading[0] = Reading(
        keys_at=0, streams=0, count=0, entries_max=UINT64_MAX, bytes_max=UINT64_MAX, group=NULL,
        no_ack=False, deadline_ms=NEVER_WAITS, idle_ms=-1, is_preview=False, entries=0, start=0)
    while at < argv.argc and not reading.streams:
        arg = &argv.args[at]
        more = argv.argc - 1 - at
        if more and is_word(arg, b"streams", 7):
            if more % 2:
                raise CommandError(
                    UNBALANCED % ((b"xreadgroup", b">") if grouped else (b"xread", b"$")))
            reading.keys_at = at + 1
            reading.streams = more // 2
        elif more and is_word(arg, b"count", 5):
            count = integer_from(arg + 1, NULL)
            at += 2
        elif more and is_word(arg, b"maxcount", 8):
            reading.entries_max = limit_from(arg + 1, b"MAXCOUNT")
            at += 2
        elif more and is_word(arg, b"maxsize", 7):
            reading.bytes_max = limit_from(arg + 1, b"MAXSIZE")
            at += 2
        elif more > 1 and is_word(arg, b"group", 5):
            require_grouped(grouped, b"GROUP")
            reading.group = arg + 1
            at += 3
        elif more and is_word(arg, b"block", 5):
            reading.deadline_ms = deadline_from(arg + 1, shard.store.now_ms)
            at += 2
        elif is_word(arg, b"noack", 5):
            require_grouped(grouped, b"NOACK")
            reading.no_ack = True
            at += 1
        elif more and is_word(arg, b"claim", 5):
            require_grouped(grouped, b"CLAIM")
            reading.idle_ms = integer_from(
                arg + 1, b"ERR min-idle-time is not an integer or out of range")
            if reading.idle_ms < 0:
                raise CommandError(b"ERR min-idle-time must be a positive integer")
            at += 2
        else:
            break
    if not reading.streams:
        raise CommandError(SYNTAX)
    if grouped and reading.group == NULL:
        raise CommandError(b"ERR Missing GROUP option for XREADGROUP")
    if count > 0 and <uint64_t>count > reading.entries_max:
        raise CommandError(b"ERR MAXCOUNT must be greater than or equal to COUNT")
    reading.count = <uint64_t>count if count > 0 else UINT64_MAX
    return 0


cdef int open_source(Shard *shard, const Argv *argv, const Reading *reading, uint32_t number,
                     Source *source) except -1:
    """Look up one stream and its group, and parse its ID."""
    cdef const Arg *name = &argv.args[reading.keys_at + number]
    cdef const Arg *position = name + reading.streams
    if name.data == argv.key.data:
        source.key = argv.key
    else:
        key_at(shard, name, &source.key)
    source.stream = open_stream(shard, &source.key, False)
    source.position = position
    source.after = HIGHEST
    if reading.group != NULL:
        source.group = find_group(source.stream, reading.group)
        if source.group == NULL:
            raise no_group(
                arg_bytes(name), arg_bytes(reading.group), b" in XREADGROUP with GROUP option")
    if is_sign(position, c">"):
        if reading.group == NULL:
            raise CommandError(NEW_WITHOUT_GROUP)
    elif is_sign(position, c"$") or is_sign(position, c"+"):
        if reading.group != NULL:
            raise CommandError(LAST_IN_GROUP % (position.data[:1], position.data[:1]))
    else:
        require_id(position.data, position.length, &source.after)
    return 0


cdef inline bint has_room(const Reading *reading, const Buffer *out) noexcept nogil:
    return is_within(
        reading.entries, out.used - reading.start, reading.entries_max, reading.bytes_max)


cdef inline bint may_send(const Reading *reading, uint64_t sent, const Buffer *out) noexcept nogil:
    """Whether another entry may follow the `sent` of this stream."""
    return sent < reading.count and has_room(reading, out)


cdef void reply_key(const Shard *shard, const Source *source, Buffer *out) noexcept nogil:
    if shard.resp == 2:
        reply_header(out, c"*", 2)
    reply_bulk(out, source.key.data, source.key.length)


cdef bint serve_reader(Shard *shard, Reading *reading, const Source *source,
                       Buffer *out) noexcept nogil:
    """Reply with one stream of an XREAD. False: it has nothing to return."""
    cdef Id top, low = source.after
    cdef StreamCursor entry
    cdef uint64_t sent = 0
    if source.stream == NULL or not stream_top(source.stream, &top):
        return False
    if is_sign(source.position, c"+"):
        low = top
    elif not id_increment(&low) or id_compare(low, top) > 0:
        return False
    reply_key(shard, source, out)
    cdef size_t start = out.used
    stream_seek(source.stream, low, HIGHEST, False, &entry)
    while may_send(reading, sent, out) and stream_next(&entry):
        reply_entry(out, &entry)
        sent += 1
        reading.entries += 1
    insert_header(out, start, <int64_t>sent)
    return True


cdef void open_consumer(Shard *shard, const Reading *reading, Source *source,
                        bint claims) noexcept nogil:
    """Find or create the consumer. Its creation is logged, unless a logged claim implies it."""
    cdef const Arg *name = reading.group + 1
    cdef bint is_new
    if reading.is_preview:
        source.consumer = group_consumer(source.group, name.data, name.length)
        return
    store_changing(shard.store, &source.key)
    log_nothing(shard.store)
    source.pool = store_pool(shard.store, source.key.database)
    source.consumer = see_consumer(
        source.pool, source.stream, source.group, name, wall_ms(shard.store), &is_new)
    if is_new:
        shard_changed(shard, &source.key, EVENT_XGROUP_CREATECONSUMER, 1)
        if not claims and shard_logs(shard):
            log_consumer(shard, &source.key, source.group, source.consumer)


cdef void claim(Shard *shard, Source *source, Id id, int64_t deliveries) noexcept nogil:
    """Make an entry pending for the consumer, and log that as an idempotent XCLAIM."""
    cdef Consumer *consumer = source.consumer
    cdef Pending *pending = stream_assign(source.pool, source.stream, source.group, id, consumer)
    pending.delivered_ms = consumer.active_ms = wall_ms(shard.store)
    pending.deliveries = <uint64_t>deliveries
    if shard_logs(shard):
        log_claim(shard, &source.key, source.group, id, pending)


cdef void reply_claimed(Buffer *out, const StreamCursor *entry, int64_t idle_ms,
                        uint64_t deliveries) noexcept nogil:
    """With CLAIM, an entry's array also has its idle time and its earlier deliveries."""
    cdef size_t start = out.used
    reply_entry(out, entry)
    out.data[start + 1] = c"4"
    reply_integer(out, idle_ms)
    reply_integer(out, <int64_t>deliveries)


cdef int64_t deliver_idle(Shard *shard, Reading *reading, Source *source, list idle,
                          Buffer *out) except -1:
    """Claim the entries that `idlest` has found. Each `deliver` returns the entries replied."""
    cdef StreamCursor entry
    cdef Id id
    cdef uint64_t sent = 0
    for delivered_ms, (ms, sequence), deliveries in idle:
        if not may_send(reading, sent, out):
            break
        id = Id(ms, sequence)
        if not reading.is_preview:
            claim(shard, source, id, min(deliveries + 1, INT64_MAX))
        stream_seek(source.stream, id, id, False, &entry)
        stream_next(&entry)
        reply_claimed(out, &entry, min(wall_ms(shard.store) - delivered_ms, INT64_MAX), deliveries)
        sent += 1
        reading.entries += 1
    shard_changed(shard, &source.key, EVENT_GROUP_STATE, 0 if reading.is_preview else sent)
    return <int64_t>sent


cdef uint64_t deliver_new(Shard *shard, Reading *reading, Source *source, uint64_t sent,
                          Buffer *out) noexcept:
    """`sent` entries of this stream are in the reply already, and count towards the result."""
    cdef StreamCursor entry
    cdef Id low = source.group.last_id
    id_increment(&low)
    stream_seek(source.stream, low, HIGHEST, False, &entry)
    if not reading.is_preview:
        before_group(source.pool, source.stream, source.group)
    while may_send(reading, sent, out) and stream_next(&entry):
        if reading.idle_ms < 0:
            reply_entry(out, &entry)
        else:
            reply_claimed(out, &entry, 0, 0)
        sent += 1
        reading.entries += 1
        if not reading.is_preview:
            group_advance(source.stream, source.group, entry.id)
            if not reading.no_ack:
                claim(shard, source, entry.id, 1)
    if reading.is_preview:
        return sent
    if shard_logs(shard) and (reading.no_ack or REPORTED.has_74):   # XCLAIM lacks entries-read
        log_position(shard, &source.key, source.group)
    shard_changed(shard, &source.key, EVENT_GROUP_STATE, 1)
    return sent


cdef uint64_t deliver_history(Shard *shard, Reading *reading, Source *source,
                              Buffer *out) noexcept:
    """The consumer's pending entries; a deleted one is null. As in Redis, this is not logged."""
    cdef StreamCursor entry
    cdef IdCursor cursor
    cdef Pending *pending
    cdef Id id = source.after
    cdef uint64_t sent = 0
    cdef bint more = source.consumer != NULL and id_increment(&id) and idtree_seek(
        &source.consumer.pending, id, SEEK_GREATER_OR_EQUAL, &cursor)
    while more and may_send(reading, sent, out):
        id = idcursor_entry(&cursor).id
        pending = <Pending *>idcursor_entry(&cursor).value
        stream_seek(source.stream, id, id, False, &entry)
        if stream_next(&entry):
            reply_entry(out, &entry)
            if not reading.is_preview:
                before_pending(source.pool, source.stream, source.group, id)
                pending.delivered_ms = wall_ms(shard.store)
                pending.deliveries += pending.deliveries < <uint64_t>INT64_MAX
        else:
            reply_header(out, c"*", 2)
            reply_id(out, id)
            reply_null_array(out, shard.resp)
        sent += 1
        reading.entries += 1
        more = idcursor_next(&cursor)
    if reading.is_preview:
        return sent
    if REPORTED.has_74:             # not counted, but a slot move needs the new delivery counts
        shard_notify(shard, &source.key, EVENT_GROUP_STATE)
    else:
        shard_changed(shard, &source.key, EVENT_GROUP_STATE, 1)     # even if nothing is pending
    return sent


cdef bint serve_group(Context ctx, Shard *shard, Reading *reading, Source *source,
                      Buffer *out) except -1:
    """Reply with one stream of an XREADGROUP. False: it has nothing to return."""
    cdef Id top
    cdef bint is_history = not is_highest(source.after)
    cdef bint has_new = (not is_history and stream_top(source.stream, &top)
                         and id_compare(top, source.group.last_id) > 0)
    cdef list idle = None
    cdef uint64_t sent = 0
    if reading.idle_ms >= 0 and not is_history:
        view, group = view_of(ctx.keyspace, &source.key), arg_bytes(reading.group)
        idle = idlest(
            view, group, ctx.now_ms - reading.idle_ms, min(reading.count, reading.entries_max))
        if not (has_new or idle) and reading.deadline_ms != NEVER_WAITS:
            watch(ctx, view.name, group, reading.idle_ms)
    cdef bint is_served = is_history or has_new or bool(idle)
    if is_served:
        reply_key(shard, source, out)
    open_consumer(shard, reading, source,
                  is_served and not (is_history or reading.no_ack) and has_room(reading, out))
    if not is_served:
        return False
    cdef size_t start = out.used
    if is_history:
        sent = deliver_history(shard, reading, source, out)
    elif idle:
        sent = <uint64_t>deliver_idle(shard, reading, source, idle, out)
    if has_new and may_send(reading, sent, out):
        sent = deliver_new(shard, reading, source, sent, out)
    insert_header(out, start, <int64_t>sent)
    return True


cdef list with_last_ids(Context ctx, Shard *shard, const Argv *argv, const Reading *reading):
    """The arguments with each `$` replaced by its stream's last ID; None if there is no `$`."""
    cdef list args = None
    cdef Key key
    cdef Entry *entry
    cdef Id last
    cdef uint32_t at
    for at in range(reading.keys_at + reading.streams, argv.argc):
        if is_sign(&argv.args[at], c"$"):
            key_at(shard, &argv.args[at - reading.streams], &key)
            entry = ctx.keyspace.live_entry(&key)
            last = (<Stream *>entry_pointer(entry)).last_id if entry != NULL else Id(0, 0)
            args = args or arg_list(argv, 0)
            args[at] = b"%d-%d" % (last.ms, last.sequence)
    return args


cdef int read_streams(Context ctx, Shard *shard, const Argv *argv, Buffer *out,
                      bint grouped, bint is_preview=False) except -1:
    cdef Reading reading
    cdef Source source
    cdef size_t start = out.used
    cdef uint32_t i, served = 0
    parse_reading(shard, argv, grouped, &reading)
    reading.start = start
    if is_preview:
        reading.is_preview, reading.deadline_ms = True, NEVER_WAITS
    # Like Redis, validate every stream before serving any, and count both lookups.
    for i in range(reading.streams):
        open_source(shard, argv, &reading, i, &source)
    for i in range(reading.streams):
        if not has_room(&reading, out):
            break
        if reading.streams > 1:
            open_source(shard, argv, &reading, i, &source)
        else:                       # it is still open, and the header is known in advance
            open_stream(shard, &source.key, False)
            buffer_append(out, b"*1\r\n", 4)
            reading.start = out.used
        if grouped:
            served += serve_group(ctx, shard, &reading, &source, out)
        else:
            served += serve_reader(shard, &reading, &source, out)
    if served:
        if reading.streams > 1:
            insert_header(out, start, served)
        if shard.resp == 3:
            out.data[start] = c"%"
        return NATIVE_DONE
    out.used = start
    if reading.deadline_ms == NEVER_WAITS or not shard.may_block:
        reply_null_array(out, shard.resp)
        return NATIVE_DONE
    ctx.waiting = with_last_ids(ctx, shard, argv, &reading)
    wait_for(shard, reading.keys_at, reading.keys_at + reading.streams, WANTS_STREAM,
             reading.deadline_ms)
    shard.block.on_removal = grouped
    return NATIVE_BLOCKS


cdef int xread(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return read_streams(ctx, shard, argv, out, False)


cdef int xreadgroup(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return read_streams(ctx, shard, argv, out, True)


cdef int xpreview(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Argv read = argv[0]
    read.args += 2
    read.argc -= 2
    return read_streams(ctx, shard, &read, out, True, True)


# A shard's part of a blocking read on several shards; see shards/commands/waiting.py

cdef int parse_wrapped(Shard *shard, const Argv *argv, Argv *read, Reading *reading) except -1:
    cdef uint32_t start = 4 + <uint32_t>integer_from(&argv.args[1], NULL)
    read[0] = argv[0]
    read.args += start
    read.argc -= start
    return parse_reading(shard, read, is_word(read.args, b"xreadgroup", 10), reading)


cdef bint is_caught_up(Context ctx, Shard *shard, const Reading *reading, const Arg *name,
                       list ids) except -1:
    """Whether a stream has nothing to read, without side effects. Appends XREAD's resolved ID."""
    cdef const Arg *position = name + reading.streams
    cdef const Group *group
    cdef Id top, after = Id(0, 0)
    cdef Key key
    key_at(shard, name, &key)
    cdef Entry *entry = ctx.keyspace.live_entry(&key)
    if entry != NULL and entry_type(entry) != TYPE_STREAM:
        return False
    cdef const Stream *stream = <Stream *>entry_pointer(entry) if entry != NULL else NULL
    if reading.group != NULL:
        group = find_group(stream, reading.group)
        if group == NULL or not is_sign(position, c">") or (reading.idle_ms >= 0 and idlest(
                view_of(ctx.keyspace, &key), arg_bytes(reading.group),
                ctx.now_ms - reading.idle_ms, 1)):
            return False
        after = group.last_id
    elif not is_sign(position, c"$") and not is_sign(position, c"+"):
        require_id(position.data, position.length, &after)
    elif is_sign(position, c"$") and stream != NULL:
        after = stream.last_id
    if ids is not None and reading.group == NULL:
        ids.append("+" if is_sign(position, c"+") else f"{after.ms}-{after.sequence}")
    return stream == NULL or not stream_top(stream, &top) or id_compare(top, after) <= 0


cdef bint would_block(Context ctx, Shard *shard, const Argv *read, const Reading *reading,
                      list ids) except -1:
    cdef uint32_t i
    for i in range(reading.streams):
        if not is_caught_up(ctx, shard, reading, &read.args[reading.keys_at + i], ids):
            return False
    return True


cdef int xpeek(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Argv read
    cdef Reading reading
    cdef list ids = []
    cdef bytes reply = b":1\r\n"
    parse_wrapped(shard, argv, &read, &reading)
    if would_block(ctx, shard, &read, &reading, ids):
        reply = f"+{' '.join(ids)}\r\n".encode()
    buffer_append(out, <const char *>reply, len(reply))
    return NATIVE_DONE


cdef int xblock(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Argv read
    cdef Reading reading
    cdef size_t start = out.used
    cdef uint32_t i
    parse_wrapped(shard, argv, &read, &reading)
    cdef bint blocks = would_block(ctx, shard, &read, &reading, None)
    if blocks:
        shard.may_block = False     # the worker manages the wait
        read_streams(ctx, shard, &read, out, reading.group != NULL)
        out.used = start
        ctx.serving.register(
            ctx.transaction.id, ctx.transaction.link, shard.database, <int>WANTS_STREAM,
            arg_bytes(reading.group) if reading.group != NULL else None,
            [arg_bytes(&read.args[reading.keys_at + i]) for i in range(reading.streams)])
    reply_integer(out, not blocks)
    return NATIVE_DONE


# Pending entries

cdef int xack(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Stream *stream = open_stream(shard, &argv.key, False)
    cdef Group *group = find_group(stream, &argv.args[2])
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    cdef Id id
    cdef uint32_t i
    cdef uint64_t count = 0
    if group != NULL:
        for i in range(4, argv.argc):   # a bad ID must fail before the first is acknowledged
            require_id(argv.args[i].data, argv.args[i].length, &id)
        store_changing(shard.store, &argv.key)
        for i in range(3, argv.argc):
            require_id(argv.args[i].data, argv.args[i].length, &id)
            count += stream_acknowledge(pool, stream, group, id)
        shard_changed(shard, &argv.key, EVENT_GROUP_STATE, count)
    reply_integer(out, <int64_t>count)
    return NATIVE_DONE


cdef void reply_pending_summary(Buffer *out, int resp, const Group *group) noexcept nogil:
    cdef NamePlace place = NamePlace(0, 0)
    cdef const Consumer *consumer
    cdef IdCursor cursor
    cdef size_t start
    cdef int64_t owners = 0
    reply_header(out, c"*", 4)
    reply_integer(out, <int64_t>idtree_count(&group.pending))
    if not idtree_seek_first(&group.pending, &cursor):
        reply_null(out, resp)
        reply_null(out, resp)
        reply_null_array(out, resp)
        return
    reply_id(out, idcursor_entry(&cursor).id)
    idtree_seek_last(&group.pending, &cursor)
    reply_id(out, idcursor_entry(&cursor).id)
    start = out.used
    consumer = <const Consumer *>names_next(&group.consumers, &place)
    while consumer != NULL:
        if idtree_count(&consumer.pending):
            reply_header(out, c"*", 2)
            reply_bulk(out, consumer.named.name, consumer.named.length)
            reply_bulk_integer(out, <int64_t>idtree_count(&consumer.pending))
            owners += 1
        consumer = <const Consumer *>names_next(&group.consumers, &place)
    insert_header(out, start, owners)


cdef void reply_pending(Buffer *out, const IdTree *tree, Id low, Id high, int64_t count,
                        int64_t idle_ms, int64_t now_ms) noexcept nogil:
    cdef const Pending *pending
    cdef IdCursor cursor
    cdef size_t start = out.used
    cdef int64_t found = 0
    cdef bint more = idtree_seek(tree, low, SEEK_GREATER_OR_EQUAL, &cursor)
    while more and found < count and id_compare(idcursor_entry(&cursor).id, high) <= 0:
        pending = <const Pending *>idcursor_entry(&cursor).value
        if idle_ms == 0 or now_ms - pending.delivered_ms >= idle_ms:
            reply_header(out, c"*", 4)
            reply_id(out, idcursor_entry(&cursor).id)
            reply_bulk(out, pending.consumer.named.name, pending.consumer.named.length)
            reply_integer(out, max(now_ms - pending.delivered_ms, <int64_t>0))
            reply_integer(out, <int64_t>pending.deliveries)
            found += 1
        more = idcursor_next(&cursor)
    insert_header(out, start, found)


cdef int xpending(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef const Arg *args = argv.args
    cdef const Consumer *consumer
    cdef Id low = HIGHEST, high = HIGHEST
    cdef int64_t count = 0, idle_ms = 0
    cdef uint32_t at = 3
    if argv.argc > 3:
        if not 6 <= argv.argc <= 9:
            raise CommandError(SYNTAX)
        if is_word(&args[3], b"idle", 4):
            idle_ms = integer_from(&args[4], NULL)
            if argv.argc < 8:
                raise CommandError(SYNTAX)
            at = 5
        count = integer_from(&args[at + 2], NULL)
        require_bound(args[at].data, args[at].length, True, &low)
        require_bound(args[at + 1].data, args[at + 1].length, False, &high)
    cdef const Group *group = find_group(open_stream(shard, &argv.key, False), &args[2])
    if group == NULL:
        raise no_group(arg_bytes(&args[1]), arg_bytes(&args[2]))
    if argv.argc == 3:
        reply_pending_summary(out, shard.resp, group)
    elif argv.argc == at + 3:
        reply_pending(out, &group.pending, low, high, count, idle_ms, ctx.now_ms)
    else:
        consumer = group_consumer(group, args[at + 3].data, args[at + 3].length)
        if consumer == NULL:
            reply_header(out, c"*", 0)
        else:
            reply_pending(out, &consumer.pending, low, high, count, idle_ms, ctx.now_ms)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    add_with_context(lane, "XLEN", xlen)
    add_with_context(lane, "XRANGE", xrange_)
    add_with_context(lane, "XREVRANGE", xrevrange)
    add_with_context(lane, "XREAD", xread)
    add_with_context(lane, "XREADGROUP", xreadgroup)
    add_with_context(lane, "SHARDIS.XPREVIEW", xpreview)
    add_with_context(lane, "SHARDIS.XPEEK", xpeek)
    add_with_context(lane, "SHARDIS.XBLOCK", xblock)
    add_with_context(lane, "SHARDIS.XBLOCKGROUP", xblock)
    add_with_context(lane, "XACK", xack)
    add_with_context(lane, "XPENDING", xpending)
