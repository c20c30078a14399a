"""See results.pxd."""

from shards.modules.timeseries.model import AGGREGATORS

cimport cython
from libc.stdint cimport SIZE_MAX, uint32_t

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.reply cimport reply_bulk, reply_header, reply_null
from shards.keyspace.entry cimport Entry, entry_pointer, entry_type
from shards.keyspace.store cimport Key, store_find, store_is_expired, store_touch
from shards.lane.context cimport Context
from shards.lane.handler cimport Arg
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.compaction cimport open_bucket_in
from shards.modules.timeseries.labels cimport Ticket, find_candidates, passes, unpack_labels
from shards.modules.timeseries.query cimport Query, parse_query
from shards.modules.timeseries.ranges cimport row_bytes, run_query
from shards.modules.timeseries.rows cimport release_rows, reply_row, reply_some_rows
from shards.modules.timeseries.series cimport LABELS, Series, field_bytes, last_sample, source_of


cdef void reply_last(Buffer *out, int resp, const Series *series, const Sample *latest) noexcept:
    cdef Sample sample = last_sample(series) if latest == NULL else latest[0]
    if latest == NULL and series.count == 0:
        reply_header(out, c"*", 0)
    else:
        reply_row(out, resp, <const char *>&sample, 1)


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


@cython.final
@cython.no_gc
cdef class Result:
    def __dealloc__(self):
        buffer_free(&self.text)
        buffer_free(&self.rows)


@cython.final
cdef class Extractor:
    def __cinit__(self, request, int resp):
        cdef uint32_t i
        self.resp, self.has_range = resp, request.range is not None
        self.lists_keys, self.excludes_empty = request.lists_keys, request.excludes_empty
        self.shows_labels, self.selected = request.shows_labels, request.selected_labels
        self.grouped_by, self.description = request.grouped_by, b""
        if self.has_range:
            parse_words(request.range, &self.query)
            self.query.is_reversed = request.is_reversed
            if resp == 3:
                self.description = b"%%1\r\n$11\r\naggregators\r\n*%d\r\n" % self.query.width
                for i in range(self.query.width):
                    name = AGGREGATORS[self.query.kinds[i]]
                    self.description += b"$%d\r\n%b\r\n" % (len(name), name)

    cdef bytes group_of(self, bytes labels):
        return None if self.grouped_by is None else value_of(unpack_labels(labels), self.grouped_by)

    cdef Result extract(self, bytes key, const Series *series, bytes source_links):
        cdef Result result = Result.__new__(Result)
        cdef Buffer *out = &result.text
        cdef Sample latest
        cdef bint has_latest = source_links is not None and open_bucket_in(
            source_links, key, &latest)
        result.key = key
        if self.lists_keys:
            reply_bytes(out, key)
            return result
        if self.grouped_by is not None:
            result.group = self.group_of(field_bytes(series, LABELS))
            if result.group is None:
                return None
        if self.has_range:
            run_query(series, &self.query, &latest if has_latest else NULL, &result.rows)
            if self.excludes_empty and result.rows.used == 0:
                return None
        if result.group is not None:
            return result
        if self.resp == 2:
            reply_header(out, c"*", 3)
        reply_bytes(out, key)
        if self.resp == 3:
            reply_header(out, c"*", 2 + self.has_range)
        reply_labels(out, self.resp, series, self.shows_labels, self.selected)
        if self.has_range:
            buffer_append(out, <const char *>self.description, len(self.description))
            reply_header(out, c"*", result.rows.used // row_bytes(&self.query))
        else:
            reply_last(out, self.resp, series, &latest if has_latest else NULL)
        return result

    cdef tuple next_record(self, Result result, size_t rows_max):
        cdef size_t start = result.taken, size = row_bytes(&self.query)
        cdef size_t count = min(rows_max, (result.rows.used - start) // size)
        result.taken += count * size
        if result.group is None:
            reply_some_rows(
                &result.text, self.resp, &result.rows, start, result.taken, self.query.width or 1)
            record = result.key, result.text.data[:result.text.used] if result.text.used else b""
            result.text.used = 0
        else:
            rows = result.rows.data[start:result.taken] if count else b""
            record = result.group, result.key, rows
            release_rows(&result.rows, start, result.taken)
        return record


cdef Entry *find_series(Context ctx, bytes name) except? NULL:
    cdef Key key = ctx.keyspace.key(name, ctx.database)
    cdef Entry *entry = store_find(ctx.keyspace.store, &key)
    if (entry == NULL or entry_type(entry) != structure.SERIES_TYPE
            or store_is_expired(ctx.keyspace.store, entry)
            or (ctx.slots is not None and not (<const char *>ctx.slots)[key.slot])):
        return NULL
    return entry


def matching_keys(Context ctx not None, request):
    cdef list keys = [], others = []
    cdef Ticket ticket
    cdef Entry *entry
    for ticket in find_candidates(request.matchers, others):
        entry = find_series(ctx, ticket.key) if passes(ticket, others) else NULL
        if entry != NULL and (<Series *>entry_pointer(entry)).ticket == &ticket.stub:
            keys.append(ticket.key)
    return keys


def read_all(Context ctx not None, list keys not None, request, int resp, links_of):
    cdef Extractor extractor = Extractor.__new__(Extractor, request, resp)
    cdef const Series *series
    cdef Entry *entry
    cdef list found = []
    for key in keys:
        entry = find_series(ctx, key)
        series = <const Series *>entry_pointer(entry)
        if not (extractor.lists_keys or ctx.keyspace.store.no_touch):
            store_touch(ctx.keyspace.store, entry)
        source = None if links_of is None else source_of(series)
        result = extractor.extract(key, series, None if source is None else links_of(source))
        if result is not None:
            found.append(extractor.next_record(result, SIZE_MAX))
    return found
