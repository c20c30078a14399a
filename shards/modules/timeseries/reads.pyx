"""The handlers that read one series."""

from protocol.errors import CommandError
from shards.modules.timeseries import peers
from shards.modules.timeseries.model import NO_KEY, WRONG_TYPE

from protocol.buffer cimport Buffer, buffer_free
from protocol.native cimport unlikely
from shards.commands.arguments_native cimport fail, fail_arity
from shards.commands.common_native cimport is_word
from shards.keyspace.entry cimport Entry, entry_pointer, entry_type
from shards.keyspace.store cimport store_read
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.compaction cimport open_bucket_in
from shards.modules.timeseries.query cimport Query, parse_query
from shards.modules.timeseries.ranges cimport run_query
from shards.modules.timeseries.results cimport reply_last
from shards.modules.timeseries.rows cimport reply_rows
from shards.modules.timeseries.series cimport NAME, Series, field_bytes, last_time, source_of

cdef enum:
    ROWS_KEEP_BYTES = 1 << 20

cdef Buffer rows                # of one series


cdef const Series *open_series(Shard *shard, const Argv *argv) except NULL:
    cdef const Entry *entry = store_read(shard.store, &argv.key, True)
    if unlikely(entry == NULL or entry_type(entry) != structure.SERIES_TYPE):
        raise CommandError(NO_KEY if entry == NULL else WRONG_TYPE)
    return <const Series *>entry_pointer(entry)


cdef bint find_latest(Context ctx, const Series *series, Sample *found) except -1:
    """Whether the series' source has an open bucket for it."""
    source = source_of(series)
    if source is None:
        return False
    return open_bucket_in(peers.links_of(ctx, [source])[0], field_bytes(series, NAME), found)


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
    cdef bint has_latest = argv.argc == 3 and find_latest(ctx, series, &latest)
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
        ctx, series, &latest)
    run_query(series, &query, &latest if has_latest else NULL, &rows)
    reply_rows(out, shard.resp, &rows, query.width or 1)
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
