"""The handlers that add and delete samples."""

from time import time_ns

from protocol.errors import CommandError
from shards.lane.effects import NO_EVENT
from shards.modules.timeseries import creation, peers
from shards.modules.timeseries.model import (
    NO_KEY, NOT_A_SERIES, POLICIES, WRONG_TYPE, Links, policy_in,
)

from libc.math cimport NAN, fabs, isinf, isnan
from libc.stdint cimport INT64_MAX, int64_t, uint32_t
from libc.stdlib cimport strtod
from libc.string cimport strncasecmp

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from shards.series_tables.link_usage cimport share_usage
from shards.series_tables.link_windows cimport (
    NOW_MARGIN_MS, Window, forget_window, key_code, publish_window,
)
from protocol.native cimport likely, unlikely
from protocol.numbers cimport parse_double, parse_int64
from protocol.reply cimport reply_header, reply_integer
from shards.commands.arguments_native cimport fail, fail_arity
from shards.keyspace.entry cimport Entry, entry_lru, entry_pointer, entry_type
from shards.keyspace.store cimport Key, store_find, store_pool, store_prefetch_all, store_write
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_bytes, arg_list
from shards.lane.effects cimport event_name, event_named, log_done, log_raw
from shards.lane.events cimport Event
from shards.lane.handler cimport (
    NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed, shard_log, shard_log_arg,
    shard_log_number, shard_logs,
)
from shards.lane.keyspace_events cimport KeyspaceEvents
from shards.memory.allocation cimport Pool
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.aggregate cimport Bucket, bucket_of
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.compaction cimport (
    after_append, after_delete, after_upsert, is_partly_expired, may_output,
)
from shards.modules.timeseries.query cimport parse_bounds
from shards.modules.timeseries.series cimport (
    LINKS, NAME, NO_BUCKET, POLICY_DEFAULT, POLICY_LAST, Rule, Series, before_rules, field_bytes,
    last_sample, last_time, links_of, retained_from, rule_count, rules_in, series_append,
    series_delete, series_upsert,
)

cdef enum:
    WINDOW = 16                 # keys of TS.MADD that are prefetched together
    DELAY_MS_MAX = 10_000       # see `time_for_now`

cdef enum Outcome:
    ADDED
    IGNORED
    REFUSED

cdef struct Accepted:           # a sample of TS.MADD that has yet to be logged
    const Arg *key
    int64_t time

cdef const char *BAD_VALUE = b"ERR TSDB: invalid value"
cdef const char *BAD_TIME = b"ERR TSDB: invalid timestamp"
cdef const char *NEGATIVE_TIME = b"ERR TSDB: invalid timestamp, must be a nonnegative integer"
cdef const char *BLOCKED = (
    b"ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK "
    b"mode")
cdef Event EVENT_ADD = event_named(b"ts.add"), EVENT_DELETE = event_named(b"ts.del")
cdef Event UNANNOUNCED = event_named(NO_EVENT)
cdef Event EVENT_INCREASE = event_named(b"ts.incrby"), EVENT_DECREASE = event_named(b"ts.decrby")


# Arguments

cdef inline bint is_digit(char c) noexcept nogil:
    return c"0" <= c <= c"9"


cdef inline bint says(const Arg *arg, const char *word, size_t n) noexcept nogil:
    return arg.length == n and strncasecmp(arg.data, word, n) == 0


cdef uint32_t find_option(const Argv *argv, uint32_t first, const char *word,
                          size_t n) noexcept nogil:
    """Its index, or 0. Labels are not options."""
    cdef uint32_t i
    for i in range(first, argv.argc):
        if says(&argv.args[i], word, n):
            return i
        if says(&argv.args[i], b"LABELS", 6):
            break
    return 0


cdef size_t json_number_bytes(const char *text) noexcept nogil:
    """The length of the number at the start of an argument, or 0. Each ends with a CR."""
    cdef const char *at = text + (text[0] == c"-")
    if not is_digit(at[0]) or (at[0] == c"0" and is_digit(at[1])):
        return 0
    while is_digit(at[0]):
        at += 1
    if at[0] == c".":
        at += 1
        if not is_digit(at[0]):
            return 0
        while is_digit(at[0]):
            at += 1
    if at[0] | 32 == c"e":
        at += 1 + (at[1] == c"+" or at[1] == c"-")
        if not is_digit(at[0]):
            return 0
        while is_digit(at[0]):
            at += 1
    return at - text


cdef inline bint read_value(const Shard *shard, const Arg *arg, double *value) noexcept nogil:
    cdef size_t n = json_number_bytes(arg.data)
    if likely(n == arg.length and n):
        if not parse_double(arg.data, n, value):
            value[0] = strtod(arg.data, NULL)
        return not isinf(value[0])
    if says(arg, b"nan", 3) or says(arg, b"-nan", 4) or says(arg, b"+nan", 4):
        value[0] = NAN
        return True
    # Versions of Redis differ in what else they accept, and some ignore what follows a number.
    return shard.store.replaying and parse_double(arg.data, n or arg.length, value)


cdef inline bint is_now(const Arg *arg) noexcept nogil:
    return arg.length == 1 and arg.data[0] == c"*"


cdef inline int64_t now_ms(const Shard *shard) except -1:
    """A replica runs some commands at a time before any expiry."""
    return shard.store.now_ms if likely(shard.store.now_ms > 1) else time_ns() // 1_000_000


cdef inline bint read_sample(const Shard *shard, const Arg *args, Sample *sample,
                             Buffer *out) except -1:
    if unlikely(not read_value(shard, &args[1], &sample.value)):
        fail(out, BAD_VALUE)
    elif is_now(args):
        sample.time = now_ms(shard)
        return True
    elif unlikely(not parse_int64(args.data, args.length, &sample.time)):
        fail(out, BAD_TIME)
    elif unlikely(sample.time < 0):
        fail(out, NEGATIVE_TIME)
    else:
        return True
    return False


cdef inline Series *series_in(const Entry *entry) noexcept:
    if likely(entry != NULL and entry_type(entry) == structure.SERIES_TYPE):
        return <Series *>entry_pointer(entry)
    return NULL


cdef inline Entry *open_to_add(Shard *shard, const Key *key) noexcept:
    """Like `store_write`. This also counts as a use of the destinations of the series' rules."""
    cdef Entry *entry = store_write(shard.store, key)
    cdef const Series *series = series_in(entry)
    if series != NULL and unlikely(rule_count(series)):
        share_usage(key.data, key.length, entry_lru(entry))
    return entry


cdef inline int report_sample(Context ctx, Shard *shard, const Key *key, Event event) except -1:
    """As in Redis, the event follows those of the destinations, even on other shards."""
    if unlikely((<KeyspaceEvents>ctx.keyspace_events).attached) and peers.defer_event(
            key.data[:key.length], event_name(event)):
        event = UNANNOUNCED
    shard_changed(shard, key, event, 1)
    return 0


# Windows: see shards/series_tables/link_windows.pxd

cdef bint narrow_window(const Series *series, Window *window) noexcept nogil:
    """Reduce it to the times at which samples cause no outputs. False: there are none."""
    cdef const Rule *rule
    cdef Bucket bucket
    cdef uint32_t i
    if rule_count(series) and (series.count == 0 or may_output(series, last_time(series))):
        return False
    for i in range(rule_count(series)):
        rule = &rules_in(links_of(series))[i]
        bucket = bucket_of(last_time(series), rule.duration, rule.alignment)
        window[0] = Window(max(window.first, bucket.first), min(window.last, bucket.last))
    return window.first <= window.last


cdef int publish_windows(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    """A window holds for its name in all databases, so SWAPDB cannot make it wrong."""
    cdef const Series *series
    cdef uint32_t i, database
    cdef Window window
    cdef Key key
    for i in range(1, argv.argc):
        key_at(shard, &argv.args[i], &key)
        window = Window(0, INT64_MAX)
        for database in range(shard.store.database_count):
            key.database = database
            if shard.store.databases[database] != NULL:
                series = series_in(store_find(shard.store, &key))
                if series != NULL and not narrow_window(series, &window):
                    break
        else:
            publish_window(key_code(key.data, key.length), window)
    reply_integer(out, 0)
    return NATIVE_DONE


cdef inline void close_window(const Series *series) noexcept nogil:
    forget_window(key_code(series.fields[<int>NAME].data, series.fields[<int>NAME].n))


cdef bint has_open_bucket(const Series *series) noexcept nogil:
    cdef uint32_t i
    for i in range(rule_count(series)):
        if rules_in(links_of(series))[i].bucket != NO_BUCKET:
            return True
    return False


cdef inline int64_t time_for_now(Context ctx, Shard *shard, const Series *series) except -1:
    """The timestamp for `*`.

    A worker sends the command without a plan if the window outlasts its margin. Should it arrive
    later than that, it gets a time at which it was in flight. A command that was overtaken
    by the key's first rule has seen no window, and that of an idle series may be long past.
    """
    cdef int64_t now = now_ms(shard)
    cdef Window window = Window(0, INT64_MAX)
    if (likely(links_of(series) == NULL) or not may_output(series, now)
            or not peers.is_unplanned(ctx) or not narrow_window(series, &window)):
        return now
    if now - DELAY_MS_MAX > window.last and not has_open_bucket(series):
        return now
    now = min(now, window.last - NOW_MARGIN_MS + 1)
    return max(now, min(last_time(series), window.last - 1) + 1)


# Adding

cdef inline bint is_ignored(const Series *series, Sample sample) noexcept nogil:
    cdef Sample last = last_sample(series)
    return (series.count and 0 <= sample.time - last.time <= series.options.ignored_interval
            and fabs(sample.value - last.value) <= series.options.ignored_change
            and (links_of(series) == NULL or links_of(series).source_bytes == 0))


cdef inline list outputs_for(Context ctx, const Series *series, int64_t time):
    """A list for the writes to destinations, or None if there can be none.

    It raises, before anything has changed, if this command may not make them.
    """
    if likely(links_of(series) == NULL) or not may_output(series, time):
        return None
    peers.admit_links(ctx, field_bytes(series, LINKS))
    if time > last_time(series):
        close_window(series)
    return []


cdef inline uint32_t configured_policy(Context ctx, const Series *series, int64_t time) except? 0:
    """ts-duplicate-policy if it decides about this sample, or else POLICY_DEFAULT.

    Only a series from an older Redis has no policy of its own.
    """
    if unlikely(series.options.policy == POLICY_DEFAULT) and (
            time <= last_time(series) or series.options.ignored_interval):
        return creation.default_policy(ctx)
    return POLICY_DEFAULT


cdef int conclude_sample(Context ctx, bytes name, const Arg *args, int64_t time, uint32_t policy,
                         list outputs, list options) except -1:
    """Propagate the (key, time, value) at `args` so that no setting affects its replay."""
    words = [name, arg_bytes(args), b"%d" % time, arg_bytes(args + 2)]
    if policy != POLICY_DEFAULT:
        words = [b"TS.ADD", *words[1:], b"ON_DUPLICATE", POLICIES[policy]]
    peers.conclude(ctx, words, outputs, options)
    return 0


cdef Outcome insert(Context ctx, Pool *pool, Series *series, Sample sample, uint32_t policy,
                    list outputs, Buffer *out) except? REFUSED:
    """Add a sample, and write the reply."""
    cdef bint is_last = sample.time > last_time(series)
    if policy == POLICY_DEFAULT:
        policy = series.options.policy
    if unlikely(sample.time < retained_from(series)):
        fail(out, b"ERR TSDB: Timestamp is older than retention")
        return REFUSED
    if policy == POLICY_LAST and is_ignored(series, sample):
        reply_integer(out, last_time(series))
        return IGNORED
    if likely(is_last):
        series_append(pool, series, sample)
    elif not series_upsert(pool, series, sample, policy):
        fail(out, BLOCKED)
        return REFUSED
    if unlikely(rule_count(series)):
        before_rules(pool, series)
        if is_last:
            after_append(series, sample, outputs)
        else:
            after_upsert(series, sample.time, outputs)
    reply_integer(out, sample.time)
    return ADDED


cdef int add(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef uint32_t i, policy = POLICY_DEFAULT
    cdef list options = None
    cdef Sample sample
    if not read_sample(shard, &argv.args[2], &sample, out):
        return NATIVE_DONE
    cdef Entry *entry = open_to_add(shard, &argv.key)
    cdef Series *series = series_in(entry)
    if unlikely(entry == NULL):
        options = creation.create_for_sample(ctx, arg_list(argv, 0), 4)
        series = series_in(store_find(shard.store, &argv.key))
    elif unlikely(series == NULL):
        raise CommandError(NOT_A_SERIES)
    elif argv.argc > 4:
        i = find_option(argv, 4, b"ON_DUPLICATE", 12)
        if i:
            policy = policy_in(arg_bytes(&argv.args[i + 1]) if i + 1 < argv.argc else None)
    if is_now(&argv.args[2]):
        sample.time = time_for_now(ctx, shard, series)
    cdef list outputs = outputs_for(ctx, series, sample.time)
    cdef uint32_t configured = configured_policy(ctx, series, sample.time)
    if policy == POLICY_DEFAULT:
        policy = configured
    if insert(ctx, store_pool(shard.store, argv.key.database), series, sample, policy, outputs,
              out) != ADDED:
        return NATIVE_DONE
    if unlikely(outputs is not None or options is not None or configured != POLICY_DEFAULT):
        conclude_sample(ctx, b"TS.ADD", &argv.args[1], sample.time, policy, outputs, options)
    elif shard_logs(shard) and not is_now(&argv.args[2]):
        log_raw(shard.store)
    elif shard_logs(shard):
        shard_log(shard, argv.argc, b"TS.ADD", 6)
        for i in range(1, argv.argc):
            if i == 2:
                shard_log_number(shard, sample.time)
            else:
                shard_log_arg(shard, &argv.args[i])
    report_sample(ctx, shard, &argv.key, EVENT_ADD)
    return NATIVE_DONE


cdef void log_accepted(Shard *shard, Buffer *accepted) noexcept:
    cdef size_t i, count = accepted.used // sizeof(Accepted)
    cdef const Accepted *one
    if count:
        shard_log(shard, 1 + 3 * count, b"TS.MADD", 7)
        for i in range(count):
            one = <const Accepted *>accepted.data + i
            shard_log_arg(shard, one.key)
            shard_log_number(shard, one.time)
            shard_log_arg(shard, one.key + 2)
        log_done(shard.store)
    accepted.used = 0


cdef int add_one_of_many(Context ctx, Shard *shard, const Key *key, const Arg *args,
                         Buffer *accepted, Buffer *out) except -1:
    cdef Sample sample
    cdef Accepted one
    cdef list outputs = None
    if not read_sample(shard, args + 1, &sample, out):
        return 0
    cdef Series *series = series_in(open_to_add(shard, key))
    if unlikely(series == NULL):
        return fail(out, <bytes>NOT_A_SERIES)
    if unlikely(links_of(series) != NULL):
        if is_now(args + 1):
            sample.time = time_for_now(ctx, shard, series)
        try:
            outputs = outputs_for(ctx, series, sample.time)
        except CommandError as error:
            return fail(out, <bytes>error.message)
    cdef uint32_t policy = configured_policy(ctx, series, sample.time)
    if insert(ctx, store_pool(shard.store, key.database), series, sample, policy, outputs,
              out) != ADDED:
        return 0
    if unlikely(outputs is not None or policy != POLICY_DEFAULT):
        log_accepted(shard, accepted)
        conclude_sample(ctx, b"TS.MADD", args, sample.time, policy, outputs, None)
    elif shard_logs(shard):
        one = Accepted(args, sample.time)
        buffer_append(accepted, &one, sizeof(one))
    report_sample(ctx, shard, key, EVENT_ADD)
    return 0


cdef int add_many(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef uint32_t i, n, done = 0, count = argv.argc // 3
    cdef Buffer accepted = Buffer(NULL, 0, 0)
    cdef const Arg *args
    cdef Key keys[WINDOW]
    if argv.argc % 3 != 1:
        return fail_arity(out, argv)
    reply_header(out, c"*", count)
    try:
        while done < count:
            n, args = min(count - done, <uint32_t>WINDOW), &argv.args[1 + 3 * done]
            for i in range(n):
                key_at(shard, args + 3 * i, &keys[i])
            store_prefetch_all(shard.store, keys, n)
            for i in range(n):
                add_one_of_many(ctx, shard, &keys[i], args + 3 * i, &accepted, out)
            done += n
        log_accepted(shard, &accepted)
    finally:
        buffer_free(&accepted)
    return NATIVE_DONE


cdef int change_by(Context ctx, Shard *shard, const Argv *argv, Buffer *out, double sign) except -1:
    cdef uint32_t at = find_option(argv, 3, b"TIMESTAMP", 9)
    cdef Entry *entry = open_to_add(shard, &argv.key)
    cdef Series *series = series_in(entry)
    cdef Sample sample
    cdef list options = None
    if entry != NULL and series == NULL:
        raise CommandError(WRONG_TYPE)
    if not parse_double(argv.args[2].data, argv.args[2].length, &sample.value):
        return fail(out, b"ERR TSDB: invalid increase/decrease value")
    if at + 1 == argv.argc:
        return fail_arity(out, argv)
    cdef bint is_explicit = at and not is_now(&argv.args[at + 1])
    if not is_explicit:
        sample.time = now_ms(shard) if series == NULL else time_for_now(ctx, shard, series)
    elif not parse_int64(argv.args[at + 1].data, argv.args[at + 1].length, &sample.time):
        return fail(out, BAD_TIME)
    elif sample.time < 0:
        return fail(out, NEGATIVE_TIME)
    if series == NULL:
        options = creation.create_for_sample(ctx, arg_list(argv, 0), 3)
        series = series_in(store_find(shard.store, &argv.key))
    elif sample.time < last_time(series):
        return fail(
            out, b"TSDB: timestamp must be equal to or higher than the maximum existing timestamp")
    sample.value = last_sample(series).value + sign * sample.value
    if isnan(sample.value):
        return fail(out, b"ERR TSDB: cannot increment/decrement NaN value")
    cdef list outputs = outputs_for(ctx, series, sample.time)
    if insert(ctx, store_pool(shard.store, argv.key.database), series, sample, POLICY_LAST,
              outputs, out) != ADDED:
        return NATIVE_DONE
    if outputs is not None or (shard_logs(shard) and (options is not None or not is_explicit)):
        args = [*arg_list(argv, 0)[:3], b"TIMESTAMP", b"%d" % sample.time]
        peers.conclude(ctx, args, outputs, options)
    elif shard_logs(shard):
        log_raw(shard.store)
    report_sample(ctx, shard, &argv.key, EVENT_INCREASE if sign > 0 else EVENT_DECREASE)
    return NATIVE_DONE


cdef int increase(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return change_by(ctx, shard, argv, out, 1)


cdef int decrease(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return change_by(ctx, shard, argv, out, -1)


# Deleting

cdef int delete(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Pool *pool = store_pool(shard.store, argv.key.database)
    cdef int64_t start, end
    cdef list outputs = None
    parse_bounds(&argv.args[2], &start, &end)
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef Series *series = series_in(entry)
    if series == NULL:
        raise CommandError(NO_KEY if entry == NULL else WRONG_TYPE)
    if is_partly_expired(series, start) and not shard.store.replaying:
        links = Links.unpack(field_bytes(series, LINKS))
        if peers.confirmed(ctx, arg_bytes(&argv.args[1]), links).rules:
            return fail(out, b"ERR TSDB: When a series has compactions, deleting samples or "
                        b"compaction buckets beyond the series retention period is not possible")
    end = min(end, last_time(series))
    if rule_count(series) and start <= end:
        peers.admit_links(ctx, field_bytes(series, LINKS))
        close_window(series)
        outputs = []
    reply_integer(out, series_delete(pool, series, start, end))
    if outputs is not None:
        before_rules(pool, series)
        after_delete(series, start, end, outputs)
    peers.conclude(ctx, arg_list(argv, 0), outputs, None)
    shard_changed(shard, &argv.key, EVENT_DELETE, 1)
    return NATIVE_DONE


def register(NativeLane lane):
    add_with_context(lane, "TS.ADD", add)
    add_with_context(lane, "TS.MADD", add_many)
    add_with_context(lane, "TS.INCRBY", increase)
    add_with_context(lane, "TS.DECRBY", decrease)
    add_with_context(lane, "TS.DEL", delete)
    add_with_context(lane, "SHARDIS.WINDOWS", publish_windows)
