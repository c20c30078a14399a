"""Native handlers of the commands that add, trim and delete stream entries, or set a last ID."""

from protocol.errors import SYNTAX, CommandError, wrong_count
from shards.arguments.options import word
from shards.commands.stream_producers import Producers, content_token
from shards.commands.stream_references import References
from shards.views.stream import BAD_ID

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.numbers cimport parse_int64
from protocol.reply cimport reply_header, reply_integer, reply_null
from shards.commands.arguments_native cimport fail, integer_from
from shards.commands.common_native cimport is_word
from shards.commands.stream_access cimport (
    find_group, is_highest, is_sign, log_id, open_stream,
)
from shards.keyspace.entry cimport ENCODING_STREAM, EXPIRE_NONE, TYPE_STREAM
from shards.keyspace.store cimport Key, store_pool, store_set_value
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.effects cimport log_argument, log_command, log_raw
from shards.lane.events cimport (
    EVENT_GROUP_STATE, EVENT_XADD, EVENT_XDEL, EVENT_XSETID, EVENT_XTRIM,
)
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, shard_changed, shard_log, shard_log_arg,
    shard_log_number, shard_logs, shard_notify,
)
from shards.lane.wall_clock cimport wall_ms
from shards.memory.allocation cimport Pool
from shards.types.idtree cimport Id, id_compare
from shards.types.listpack cimport Element
from shards.types.producers cimport producers_find
from shards.types.stream cimport (
    TRIM_ID, TRIM_LENGTH, TRIM_NONE, Group, NamePlace, Stream, Trim, id_increment, names_next,
    pending_find, stream_acknowledge, stream_append, stream_delete, stream_edge, stream_fits,
    stream_new, stream_top, stream_trim,
)
from shards.views.stream cimport parse_id, reply_id, require_id, view_of

ZERO_ID = b"ERR The ID specified in XADD must be greater than 0-0"
LOW_ID = b"ERR The ID specified in XADD is equal or smaller than the target stream top item"
EXHAUSTED = b"ERR The stream has exhausted the last possible ID, unable to add more items"
TOO_LARGE = b"ERR Elements are too large to be stored"
TWO_STRATEGIES = b"ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
LIMIT_ALONE = b"ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
LIMIT_EXACT = b"ERR syntax error, LIMIT cannot be used without the special ~ option"
NO_STRATEGY = b"ERR syntax error, XTRIM must be called with a trimming strategy"
PRODUCER_WITH_ID = b"ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"

cdef enum:
    ITEMS_ON_STACK = 64
    TRIM_NODES = 100                # an approximate trim removes at most so many full nodes,
    TRIM_ENTRIES = 10000            # or so many entries if nodes have no limit
    TRIM_ENTRIES_MAX = 1000000

cdef enum IdKind:
    ID_NEXT = 0                     # *
    ID_NEXT_SEQUENCE = 1            # ms-*
    ID_GIVEN = 2

cdef enum Policy:                   # for entries that consumer groups refer to
    NO_POLICY = 0
    KEEPREF
    DELREF
    ACKED

cdef struct Options:                # of XADD and XTRIM. An index is 0 if its argument is absent.
    Trim trim
    Policy policy
    bint must_exist                 # NOMKSTREAM
    IdKind id_kind
    Id id
    uint32_t id_at
    uint32_t strategy_at            # MAXLEN or MINID
    uint32_t threshold_at
    uint32_t producer_at            # IDMP or IDMPAUTO
    uint32_t producer_words         # including that option

cdef enum Outcome:                  # the reply of XDELEX and XACKDEL for each ID
    NOT_FOUND = -1
    DELETED = 1
    STILL_REFERENCED = 2

cdef struct Target:
    Id id
    Outcome outcome
    bint is_affected                # by the latest step, which logs these IDs

cdef struct Deletion:
    Stream *stream
    Policy policy
    Target *targets
    uint32_t count


cdef Policy policy_named(const Arg *arg) noexcept nogil:
    if is_word(arg, b"keepref", 7):
        return KEEPREF
    if is_word(arg, b"delref", 6):
        return DELREF
    return ACKED if is_word(arg, b"acked", 5) else NO_POLICY


# XADD and XTRIM

cdef uint32_t parse_strategy(const Argv *argv, uint32_t at, bint by_length,
                             Options *options) except 0:
    """Parse MAXLEN or MINID; returns the index of its last argument."""
    cdef Trim *trim = &options.trim
    cdef const Arg *arg = &argv.args[at + 1]
    if trim.kind != TRIM_NONE:
        raise CommandError(TWO_STRATEGIES)
    if at + 2 < argv.argc and (is_sign(arg, c"~") or is_sign(arg, c"=")):
        trim.whole_nodes = is_sign(arg, c"~")
        arg += 1
    if by_length:
        trim.kind = TRIM_LENGTH
        trim.length = <uint64_t>integer_from(arg, NULL)
        if <int64_t>trim.length < 0:
            raise CommandError(b"ERR The MAXLEN argument must be >= 0.")
    else:
        trim.kind = TRIM_ID
        require_id(arg.data, arg.length, &trim.id)
    options.strategy_at = at
    options.threshold_at = <uint32_t>(arg - argv.args)
    return options.threshold_at


cdef uint32_t parse_producer(const Argv *argv, uint32_t at, bint has_token,
                             Options *options) except 0:
    """Parse IDMP or IDMPAUTO; returns the index of its last argument."""
    if options.producer_at:
        raise CommandError(b"ERR syntax error, IDMP/IDMPAUTO specified multiple times")
    if argv.args[at + 1].length == 0:
        raise CommandError(b"ERR syntax error, %b requires a non-empty producer ID"
                           % word(arg_bytes(&argv.args[at])))
    if has_token and argv.args[at + 2].length == 0:
        raise CommandError(b"ERR syntax error, IDMP requires a non-empty idempotent ID")
    options.producer_at = at
    options.producer_words = 2 + has_token
    return at + 1 + has_token


cdef int parse_options(const Shard *shard, const Argv *argv, bint adds, Options *options) except -1:
    """Parse the arguments of XTRIM, or those of XADD through its ID."""
    cdef const Arg *arg
    cdef uint32_t at = 2, more
    cdef int64_t limit = -1
    cdef bint is_partial = False
    memset(options, 0, sizeof(Options))
    while at < argv.argc:
        arg = &argv.args[at]
        more = argv.argc - 1 - at
        if adds and is_sign(arg, c"*"):
            break
        if more and is_word(arg, b"maxlen", 6):
            at = parse_strategy(argv, at, True, options)
        elif adds and parse_id(arg.data, arg.length, 0, &options.id, &is_partial):
            if options.producer_at and not shard.store.replaying:
                raise CommandError(PRODUCER_WITH_ID)
            options.id_kind = ID_NEXT_SEQUENCE if is_partial else ID_GIVEN
            break
        elif more and is_word(arg, b"minid", 5):
            at = parse_strategy(argv, at, False, options)
        elif more and is_word(arg, b"limit", 5):
            at += 1
            limit = integer_from(arg + 1, NULL)
            if limit < 0:
                raise CommandError(b"ERR The LIMIT argument must be >= 0.")
        elif adds and is_word(arg, b"nomkstream", 10):
            options.must_exist = True
        elif options.policy == NO_POLICY and policy_named(arg) != NO_POLICY:
            options.policy = policy_named(arg)
        elif adds and more > 1 and is_word(arg, b"idmp", 4):
            at = parse_producer(argv, at, True, options)
        elif adds and more and is_word(arg, b"idmpauto", 8):
            at = parse_producer(argv, at, False, options)
        else:
            raise CommandError(BAD_ID if adds else SYNTAX)
        at += 1
    options.id_at = at if adds else 0
    if options.trim.kind == TRIM_NONE and (limit > 0 or not adds):
        raise CommandError(LIMIT_ALONE if limit > 0 else NO_STRATEGY)
    if shard.store.replaying:       # a propagated trim is exact, but still has its LIMIT
        return 0
    if options.trim.whole_nodes:
        options.trim.limit = <uint64_t>(limit if limit >= 0 else default_limit(shard))
    elif limit >= 0:
        raise CommandError(LIMIT_EXACT)
    return 0


cdef inline int64_t default_limit(const Shard *shard) noexcept nogil:
    cdef int64_t entries = shard.store.limits.stream_node_max_entries
    if entries <= 0:
        return TRIM_ENTRIES
    return TRIM_NODES * min(entries, <int64_t>(TRIM_ENTRIES_MAX // TRIM_NODES))


cdef inline bint checks_groups(const Options *options) noexcept nogil:
    return options.trim.kind != TRIM_NONE and options.policy in (DELREF, ACKED)


cdef int64_t trim_stream(Context ctx, Shard *shard, const Key *key, Stream *stream,
                         Options *options) except -1:
    """Return how many entries were trimmed, and leave an equivalent threshold in `options`."""
    cdef Trim *trim = &options.trim
    cdef int64_t count = 0
    if checks_groups(options):
        references = References(
            view_of(ctx.keyspace, key), b"ACKED" if options.policy == ACKED else b"DELREF")
        below = (trim.id.ms, trim.id.sequence) if trim.kind == TRIM_ID else None
        count, (trim.id.ms, trim.id.sequence) = references.trim(trim.length, below, trim.limit)
        trim.kind = TRIM_ID if id_increment(&trim.id) else TRIM_LENGTH
        trim.length = 0
    elif trim.kind != TRIM_NONE:
        count = <int64_t>stream_trim(store_pool(shard.store, key.database), stream, trim)
        trim.length = stream.length
        if trim.kind == TRIM_ID and shard_logs(shard):
            trim.id = stream_edge(stream)
    return count


cdef void log_exact(Shard *shard, const Argv *argv, const Options *options) noexcept nogil:
    """Log the call with the chosen ID, and a trim that does not depend on the node layout."""
    cdef const Trim *trim = &options.trim
    cdef bint rewrites_trim = trim.whole_nodes or checks_groups(options)
    cdef bint rewrites_id = options.id_at and options.id_kind != ID_GIVEN
    cdef uint32_t i
    if not (rewrites_trim or rewrites_id or options.producer_at):
        log_raw(shard.store)
        return
    log_command(shard.store, shard.database, argv.argc - options.producer_words)
    for i in range(argv.argc):
        if rewrites_id and i == options.id_at:
            log_id(shard, options.id)
        elif checks_groups(options) and i == options.strategy_at:
            if trim.kind == TRIM_LENGTH:
                log_argument(shard.store, b"MAXLEN", 6)
            else:
                log_argument(shard.store, b"MINID", 5)
        elif trim.whole_nodes and i + 1 == options.threshold_at:
            log_argument(shard.store, b"=", 1)
        elif rewrites_trim and i == options.threshold_at:
            if trim.kind == TRIM_LENGTH:
                shard_log_number(shard, <int64_t>trim.length)
            else:
                log_id(shard, trim.id)
        elif not options.producer_at <= i < options.producer_at + options.producer_words:
            shard_log_arg(shard, &argv.args[i])


cdef bint choose_id(const Stream *stream, int64_t now_ms, IdKind kind, Id *id) noexcept nogil:
    """The id of the new entry; False: there is none after the stream's last one."""
    cdef Id last
    last.ms = last.sequence = 0
    if stream != NULL:
        last = stream.last_id
    if kind == ID_NEXT:
        if <uint64_t>now_ms > last.ms:
            id.ms = <uint64_t>now_ms
            id.sequence = 0
            return True
        id[0] = last
        return id_increment(id)
    if kind == ID_NEXT_SEQUENCE and id.ms == last.ms:
        id.sequence = last.sequence + 1
        return id.sequence != 0
    return id_compare(id[0], last) > 0


cdef Stream *append(Shard *shard, const Argv *argv, Stream *stream,
                    const Options *options) except NULL:
    """Append XADD's entry; returns the stream, which is created if it was NULL."""
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    cdef const Arg *args = argv.args + options.id_at + 1
    cdef uint32_t i, count = argv.argc - options.id_at - 1
    cdef Element on_stack[ITEMS_ON_STACK]
    cdef Element *items = on_stack
    cdef Buffer on_heap = Buffer(NULL, 0, 0)
    if count > ITEMS_ON_STACK:
        items = <Element *>buffer_reserve(&on_heap, count * sizeof(Element))
    for i in range(count):
        items[i] = Element(data=args[i].data, length=args[i].length, number=0)
    cdef bint fits = stream_fits(items, count)
    if fits:
        if stream == NULL:
            stream = stream_new(pool)
            store_set_value(
                shard.store, &argv.key, TYPE_STREAM, ENCODING_STREAM, stream, EXPIRE_NONE)
        stream_append(pool, stream, &shard.store.limits, options.id, items, count // 2)
    if items != on_stack:
        buffer_free(&on_heap)
    if not fits:
        raise CommandError(TOO_LARGE)
    return stream


cdef tuple idempotent_id(const Argv *argv, const Options *options):
    """The producer and its token."""
    cdef const Arg *producer = &argv.args[options.producer_at + 1]
    if options.producer_words == 3:
        return arg_bytes(producer), arg_bytes(producer + 1)
    return arg_bytes(producer), content_token(arg_list(argv, options.id_at + 1))


cdef object producers_of(Context ctx, const Argv *argv):
    return Producers(ctx, view_of(ctx.keyspace, &argv.key), arg_bytes(&argv.args[1]))


cdef int xadd(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Options options
    parse_options(shard, argv, True, &options)
    if options.id_at + 2 >= argv.argc or (argv.argc - options.id_at) % 2 == 0:
        raise wrong_count(b"xadd")
    if options.id_kind == ID_GIVEN and options.id.ms == options.id.sequence == 0:
        raise CommandError(ZERO_ID)
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    if stream == NULL and options.must_exist:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    cdef tuple identity = idempotent_id(argv, &options) if options.producer_at else None
    if identity is not None and stream != NULL and options.id_kind != ID_GIVEN:
        original = producers_of(ctx, argv).deduplicate(*identity)
        if original is not None:
            shard_changed(shard, &argv.key, EVENT_GROUP_STATE, 1)
            reply_id(out, Id(original[0], original[1]))
            return NATIVE_DONE
    if not choose_id(stream, wall_ms(shard.store), options.id_kind, &options.id):
        raise CommandError(EXHAUSTED if stream != NULL and is_highest(stream.last_id) else LOW_ID)

    stream = append(shard, argv, stream, &options)
    cdef int64_t trimmed = trim_stream(ctx, shard, &argv.key, stream, &options)
    if shard_logs(shard):
        log_exact(shard, argv, &options)
    if identity is not None:
        producers_of(ctx, argv).add(*identity, (options.id.ms, options.id.sequence))
    shard_changed(shard, &argv.key, EVENT_XADD, 1)
    if trimmed:
        shard_notify(shard, &argv.key, EVENT_XTRIM)
    reply_id(out, options.id)
    return NATIVE_DONE


cdef int xtrim(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Options options
    parse_options(shard, argv, False, &options)
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    cdef int64_t trimmed = trim_stream(ctx, shard, &argv.key, stream, &options) if stream else 0
    if trimmed and shard_logs(shard):
        log_exact(shard, argv, &options)
    shard_changed(shard, &argv.key, EVENT_XTRIM, <uint64_t>trimmed)
    reply_integer(out, trimmed)
    return NATIVE_DONE


# Deleting. XDELEX and XACKDEL are logged as the XACKs and the XDEL that they amount to.

cdef int xdel(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    cdef Buffer storage = Buffer(NULL, 0, 0)
    cdef uint32_t i, count = argv.argc - 2
    cdef uint64_t deleted = 0
    cdef Id *ids
    if stream != NULL:
        ids = <Id *>buffer_reserve(&storage, count * sizeof(Id))
        try:
            for i in range(count):
                require_id(argv.args[2 + i].data, argv.args[2 + i].length, &ids[i])
            deleted = stream_delete(store_pool(shard.store, argv.key.database), stream, ids, count)
        finally:
            buffer_free(&storage)
    shard_changed(shard, &argv.key, EVENT_XDEL, deleted)
    reply_integer(out, <int64_t>deleted)
    return NATIVE_DONE


cdef int parse_deletion(const Argv *argv, uint32_t at, Deletion *deletion) except -1:
    """Parse the policy and the number of IDs, in either order; returns the first ID's index."""
    cdef const Arg *arg
    cdef int64_t count = 0
    cdef uint32_t first = 0
    while at < argv.argc:
        arg = &argv.args[at]
        if at + 1 < argv.argc and is_word(arg, b"ids", 3):
            if not parse_int64(arg[1].data, arg[1].length, &count) or count < 1:
                raise CommandError(b"ERR Number of IDs must be a positive integer")
            first = at + 2
            if count > <int64_t>(argv.argc - first):
                raise CommandError(b"ERR The `numids` parameter must match the number of arguments")
            deletion.count = <uint32_t>count
            at = first + deletion.count
        elif deletion.policy == NO_POLICY and policy_named(arg) != NO_POLICY:
            deletion.policy = policy_named(arg)
            at += 1
        else:
            raise CommandError(SYNTAX)
    return first


cdef void log_affected(Shard *shard, const Deletion *deletion) noexcept nogil:
    cdef Target target
    for target in deletion.targets[:deletion.count]:
        if target.is_affected:
            log_id(shard, target.id)


cdef void acknowledge(Shard *shard, const Argv *argv, Deletion *deletion, Group *group,
                      bint is_required) noexcept nogil:
    """Acknowledge the IDs still to be deleted. If required, those not pending are not found."""
    cdef Target *target
    cdef uint32_t i, count = 0
    for i in range(deletion.count):
        target = &deletion.targets[i]
        target.is_affected = target.outcome == DELETED and stream_acknowledge(
            store_pool(shard.store, argv.key.database), deletion.stream, group, target.id)
        count += target.is_affected
        if is_required and not target.is_affected:
            target.outcome = NOT_FOUND
    if count and shard_logs(shard):
        shard_log(shard, 3 + count, b"XACK", 4)
        shard_log_arg(shard, &argv.args[1])
        log_argument(shard.store, group.named.name, group.named.length)
        log_affected(shard, deletion)
    shard_changed(shard, &argv.key, EVENT_GROUP_STATE, count)


cdef void apply_policy(Shard *shard, const Argv *argv, Deletion *deletion) noexcept nogil:
    """DELREF or ACKED. O(groups) for each ID."""
    cdef NamePlace place = NamePlace(0, 0)
    cdef Group *group = <Group *>names_next(&deletion.stream.groups, &place)
    cdef const Group *producers = producers_find(deletion.stream)
    cdef Target *target
    cdef uint32_t i
    while group != NULL:
        if deletion.policy == DELREF:
            acknowledge(shard, argv, deletion, group, False)
        elif group != producers:
            for i in range(deletion.count):
                target = &deletion.targets[i]
                if target.outcome == DELETED and (id_compare(target.id, group.last_id) > 0
                                                  or pending_find(group, target.id) != NULL):
                    target.outcome = STILL_REFERENCED
        group = <Group *>names_next(&deletion.stream.groups, &place)


cdef void delete_targets(Shard *shard, const Argv *argv, Deletion *deletion, Group *group,
                         Buffer *out) noexcept nogil:
    """With a group, only entries that are pending in it are acknowledged and deleted."""
    cdef Target *target
    cdef uint32_t i, count = 0
    if group != NULL:
        acknowledge(shard, argv, deletion, group, True)
    if deletion.policy in (DELREF, ACKED):
        apply_policy(shard, argv, deletion)
    for i in range(deletion.count):
        target = &deletion.targets[i]
        target.is_affected = target.outcome == DELETED and stream_delete(
            store_pool(shard.store, argv.key.database), deletion.stream, &target.id, 1) != 0
        count += target.is_affected
        if target.outcome == DELETED and not target.is_affected and group == NULL:
            target.outcome = NOT_FOUND
        reply_integer(out, target.outcome)
    if count and shard_logs(shard):
        shard_log(shard, 2 + count, b"XDEL", 4)
        shard_log_arg(shard, &argv.args[1])
        log_affected(shard, deletion)
    shard_changed(shard, &argv.key, EVENT_XDEL, count)


cdef int delete_entries(Shard *shard, const Argv *argv, Buffer *out, bint has_group) except -1:
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    cdef Deletion deletion = Deletion(stream, NO_POLICY, NULL, 0)
    cdef const Arg *ids = argv.args + parse_deletion(argv, 2 + has_group, &deletion)
    cdef Group *group = find_group(stream, &argv.args[2]) if has_group else NULL
    cdef Buffer storage = Buffer(NULL, 0, 0)
    cdef uint32_t i
    reply_header(out, c"*", deletion.count)
    if stream == NULL or (has_group and group == NULL):
        for _ in range(deletion.count):
            reply_integer(out, NOT_FOUND)
        return NATIVE_DONE
    deletion.targets = <Target *>buffer_reserve(&storage, deletion.count * sizeof(Target))
    try:
        for i in range(deletion.count):
            require_id(ids[i].data, ids[i].length, &deletion.targets[i].id)
            deletion.targets[i].outcome = DELETED
        delete_targets(shard, argv, &deletion, group, out)
    finally:
        buffer_free(&storage)
    return NATIVE_DONE


cdef int xdelex(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return delete_entries(shard, argv, out, False)


cdef int xackdel(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return delete_entries(shard, argv, out, True)


cdef int xsetid(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Id id, top, max_deleted = Id(0, 0)
    cdef int64_t added = -1
    cdef const Arg *option
    cdef uint32_t at
    require_id(argv.args[2].data, argv.args[2].length, &id)
    for at in range(3, argv.argc, 2):
        option = &argv.args[at]
        if at + 1 < argv.argc and is_word(option, b"entriesadded", 12):
            added = integer_from(option + 1, NULL)
            if added < 0:
                return fail(out, b"ERR entries_added must be positive")
        elif at + 1 < argv.argc and is_word(option, b"maxdeletedid", 12):
            require_id(option[1].data, option[1].length, &max_deleted)
            if id_compare(id, max_deleted) < 0:
                return fail(out, b"ERR The ID specified in XSETID is smaller than the provided "
                                 b"max_deleted_entry_id")
        else:
            raise CommandError(SYNTAX)
    cdef Stream *stream = open_stream(shard, &argv.key, True)
    if stream == NULL:
        return fail(out, b"ERR no such key")
    if id_compare(id, stream.max_deleted_id) < 0:
        return fail(
            out, b"ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if stream.length and stream_top(stream, &top) and id_compare(id, top) < 0:
        return fail(
            out, b"ERR The ID specified in XSETID is smaller than the target stream top item")
    if 0 <= added < <int64_t>stream.length:
        return fail(out, b"ERR The entries_added specified in XSETID is smaller than the target "
                         b"stream length")
    stream.last_id = id
    if added >= 0:
        stream.entries_added = <uint64_t>added
    if max_deleted.ms or max_deleted.sequence:
        stream.max_deleted_id = max_deleted
    shard_changed(shard, &argv.key, EVENT_XSETID, 1)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    add_with_context(lane, "XADD", xadd)
    add_with_context(lane, "XTRIM", xtrim)
    add_with_context(lane, "XSETID", xsetid)
    add_with_context(lane, "XDEL", xdel)
    add_with_context(lane, "XDELEX", xdelex)
    add_with_context(lane, "XACKDEL", xackdel)
