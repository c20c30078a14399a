"""The handlers that read one series, and a shard's part of the queries on many."""

from protocol.errors import CommandError
from shards.modules.timeseries import peers
from shards.modules.timeseries.model import AGGREGATORS, NO_KEY, WRONG_TYPE

from libc.stdint cimport uint32_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport unlikely
from protocol.reply cimport reply_bulk, reply_header, reply_null
from shards.commands.arguments_native cimport fail, fail_arity
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport Entry, entry_pointer, entry_type
from shards.keyspace.store cimport Key, store_find, store_is_expired, store_read, store_touch
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.compaction cimport open_bucket_in
from shards.modules.timeseries.labels cimport Ticket, find_tickets, unpack_labels
from shards.modules.timeseries.query cimport Query, parse_query
from shards.modules.timeseries.ranges cimport run_query
from shards.modules.timeseries.rows cimport reply_row, reply_rows
from shards.modules.timeseries.series cimport (
    LABELS, NAME, Series, field_bytes, last_sample, last_time, source_of,
)

cdef enum:
    ROWS_KEEP_BYTES = 1 << 20

cdef Buffer rows                # of one series


cdef const Series *open_series(Shard *shard, const Argv *argv) except NULL:
    cdef const Entry *entry = store_read(shard.store, &argv.key, True)
    if unlikely(entry == NULL or entry_type(entry) != structure.SERIES_TYPE):
        raise CommandError(NO_KEY if entry == NULL else WRONG_TYPE)
    return <const Series *>entry_pointer(entry)


cdef bint find_latest(Context ctx, const Series *series, links_of, Sample *found) except -1:
    """Whether the series' source has an open bucket for it."""
    source = source_of(series)
    if source is None:
        return False
    links = peers.links_of(ctx, [source])[0] if links_of is None else links_of(source)
    return open_bucket_in(links, field_bytes(series, NAME), found)


cdef void reply_last(Buffer *out, int resp, const Series *series, const Sample *latest) noexcept:
    cdef Sample sample = last_sample(series) if latest == NULL else latest[0]
    if latest == NULL and series.count == 0:
        reply_header(out, c"*", 0)
    else:
        reply_row(out, resp, <const char *>&sample, 1)


cdef inline void trim_rows() noexcept:
    if unlikely(rows.size > ROWS_KEEP_BYTES):
        buffer_free(&rows)


cdef int get(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Sample latest
    if argv.argc > 3:
        return fail_arity(out, argv)
    cdef const Series *series = open_series(shard, argv)
    if argv.argc == 3 and not is_word(&argv.args[2], "latest", 6):
        return fail(out, b"ERR TSDB: wrong 3rd argument")
    cdef bint has_latest = argv.argc == 3 and find_latest(ctx, series, None, &latest)
    reply_last(out, shard.resp, series, &latest if has_latest else NULL)
    return NATIVE_DONE


cdef int read_range(Context ctx, Shard *shard, const Argv *argv, Buffer *out,
                    bint is_reversed) except -1:
    cdef const Series *series = open_series(shard, argv)
    cdef Sample latest
    cdef Query query
    parse_query(&argv.args[2], argv.argc - 2, &query)
    query.is_reversed = is_reversed
    cdef bint has_latest = query.wants_latest and query.end > last_time(series) and find_latest(
        ctx, series, None, &latest)
    run_query(series, &query, &latest if has_latest else NULL, &rows)
    reply_rows(out, shard.resp, rows.data, rows.used, query.width or 1)
    trim_rows()
    return NATIVE_DONE


cdef int range_(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return read_range(ctx, shard, argv, out, False)


cdef int reversed_range(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    return read_range(ctx, shard, argv, out, True)


def register(NativeLane lane):
    add_with_context(lane, "TS.GET", get)
    add_with_context(lane, "TS.RANGE", range_)
    add_with_context(lane, "TS.REVRANGE", reversed_range)


# Many series

cdef Entry *find_series(Context ctx, bytes name) except? NULL:
    cdef Key key = ctx.keyspace.key(name, ctx.database)
    cdef Entry *entry = store_find(ctx.keyspace.store, &key)
    if (entry == NULL or entry_type(entry) != structure.SERIES_TYPE
            or store_is_expired(ctx.keyspace.store, entry)
            or (ctx.slots is not None and not (<const char *>ctx.slots)[key.slot])):
        return NULL
    return entry


def matching_keys(Context ctx not None, list matchers not None):
    cdef list keys = []
    cdef Ticket ticket
    cdef Entry *entry
    for ticket in find_tickets(matchers):
        entry = find_series(ctx, ticket.key)
        if entry != NULL and (<Series *>entry_pointer(entry)).ticket == &ticket.stub:
            keys.append(ticket.key)
    return keys


cdef int parse_words(list words, Query *query) except -1:
    cdef Buffer args = Buffer(NULL, 0, 0)
    cdef bytes word
    cdef Arg arg
    for word in words:
        arg = Arg(word, len(word))
        buffer_append(&args, &arg, sizeof(arg))
    try:
        return parse_query(<Arg *>args.data, len(words), query)
    finally:
        buffer_free(&args)


def check_range(list args not None):
    cdef Query query
    parse_words(args, &query)
    return query.count, [query.kinds[i] for i in range(query.width)], query.wants_latest


cdef inline void reply_bytes(Buffer *out, bytes word) noexcept:
    reply_bulk(out, word, len(word))


cdef bytes value_of(list labels, bytes name):
    cdef Py_ssize_t at
    for at in range(0, len(labels), 2):
        if labels[at] == name:
            return labels[at + 1]
    return None


cdef int reply_labels(Buffer *out, int resp, const Series *series, bint shows_all,
                      list selected) except -1:
    cdef list labels = unpack_labels(field_bytes(series, LABELS)) if shows_all or selected else []
    cdef Py_ssize_t at
    if selected:
        labels = [word for name in selected for word in (name, value_of(labels, name))]
    reply_header(out, c"*" if resp == 2 else c"%", len(labels) // 2)
    for at in range(len(labels)):
        if resp == 2 and at % 2 == 0:
            reply_header(out, c"*", 2)
        if labels[at] is None:
            reply_null(out, resp)
        else:
            reply_bytes(out, labels[at])
    return 0


def read_all(Context ctx not None, list keys not None, request, int resp, links_of):
    cdef bint has_range = request.range is not None, shows_all = request.shows_labels, has_latest
    cdef list selected = request.selected_labels, found = []
    cdef bytes key, group, grouped_by = request.grouped_by, description = b""
    cdef Buffer out = Buffer(NULL, 0, 0)
    cdef const Series *series
    cdef Entry *entry
    cdef Sample latest
    cdef Query query
    cdef uint32_t i
    if has_range:
        parse_words(request.range, &query)
        query.is_reversed = request.is_reversed
        if resp == 3:
            description = b"%%1\r\n$11\r\naggregators\r\n*%d\r\n" % query.width
            for i in range(query.width):
                name = AGGREGATORS[query.kinds[i]]
                description += b"$%d\r\n%b\r\n" % (len(name), name)
    try:
        for key in keys:
            entry = find_series(ctx, key)
            series = <const Series *>entry_pointer(entry)
            if not ctx.keyspace.store.no_touch:
                store_touch(ctx.keyspace.store, entry)
            has_latest = links_of is not None and find_latest(ctx, series, links_of, &latest)
            if grouped_by is not None:
                group = value_of(unpack_labels(field_bytes(series, LABELS)), grouped_by)
                if group is not None:
                    run_query(series, &query, &latest if has_latest else NULL, &rows)
                    found.append((key, group, rows.data[:rows.used]))
                continue
            out.used = 0
            if resp == 2:
                reply_header(&out, c"*", 3)
            reply_bytes(&out, key)
            if resp == 3:
                reply_header(&out, c"*", 2 + has_range)
            reply_labels(&out, resp, series, shows_all, selected)
            if has_range:
                buffer_append(&out, <const char *>description, len(description))
                run_query(series, &query, &latest if has_latest else NULL, &rows)
                reply_rows(&out, resp, rows.data, rows.used, query.width or 1)
            else:
                reply_last(&out, resp, series, &latest if has_latest else NULL)
            found.append((key, out.data[:out.used]))
    finally:
        buffer_free(&out)
        trim_rows()
    return found
