"""See view.pyi."""

from struct import iter_unpack, pack

from protocol.errors import CommandError
from shards.modules.timeseries import model

cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t

from protocol.buffer cimport Buffer, buffer_free
from shards.keyspace.entry cimport EXPIRE_NONE, Entry, entry_pointer, entry_type
from shards.keyspace.store cimport (
    Key, store_pool, store_read, store_set_value, store_write,
)
from shards.lane.context cimport Context
from shards.memory.allocation cimport Pool
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.chunk cimport Chunk, Sample
from shards.modules.timeseries.compaction cimport reopen
from shards.modules.timeseries.labels cimport unpack_labels
from shards.modules.timeseries.series cimport (
    LABELS, LINKS, NAME, POLICY_LAST, Options, Series, before_rules, chunk_at, field_bytes,
    last_sample, last_time, links_of, name_of, read_chunk, retained_from, rule_count, rules_in,
    sample_after, series_append, series_delete, series_new, series_publish, series_upsert,
    set_field, set_options, source_of,
)
from shards.types.datatype cimport ENCODING_MODULE


cdef Options native_options(options) except *:
    return Options(options.retention, options.ignored_interval, options.ignored_change,
                   options.chunk_size, options.policy, options.is_plain)


cdef bytes pack_labels(list labels):
    return b"".join([pack("<I", len(word)) + word for word in labels])


cdef SeriesView view_of(Context ctx, const Key *key, const Entry *entry):
    if entry == NULL or entry_type(entry) != structure.SERIES_TYPE:
        return None
    cdef SeriesView view = SeriesView.__new__(SeriesView)
    view.pool = store_pool(ctx.keyspace.store, key.database)
    view.series = <Series *>entry_pointer(entry)
    return view


@cython.final
cdef class SeriesView:
    cdef Pool *pool
    cdef Series *series

    @staticmethod
    def open(Context ctx not None, bytes key not None, *, bint write=False):
        cdef Key native = ctx.keyspace.key(key, ctx.database)
        cdef Entry *entry = store_write(ctx.keyspace.store, &native) if write else store_read(
            ctx.keyspace.store, &native, True)
        view = view_of(ctx, &native, entry)
        if view is None:
            raise CommandError(model.NO_KEY if entry == NULL else model.WRONG_TYPE)
        return view

    @staticmethod
    def find(Context ctx not None, bytes key not None, *, bint write=False):
        cdef Key native = ctx.keyspace.key(key, ctx.database)
        if write:
            return view_of(ctx, &native, store_write(ctx.keyspace.store, &native))
        return view_of(ctx, &native, ctx.keyspace.live_entry(&native))

    @staticmethod
    def create(Context ctx not None, bytes key not None, options, list labels not None):
        cdef Key native = ctx.keyspace.key(key, ctx.database)
        cdef Options chosen = native_options(options)
        cdef bytes packed = pack_labels(labels)
        cdef Pool *pool = store_pool(ctx.keyspace.store, native.database)
        cdef Series *series = series_new(pool, &chosen)
        set_field(pool, series, NAME, key, len(key))
        set_field(pool, series, LABELS, packed, len(packed))
        return view_of(ctx, &native, store_set_value(
            ctx.keyspace.store, &native, structure.SERIES_TYPE, ENCODING_MODULE, series,
            EXPIRE_NONE))

    @property
    def options(self):
        cdef const Options *found = &self.series.options
        return model.Options(found.retention, found.chunk_size, found.is_plain, found.policy,
                             found.ignored_interval, found.ignored_change)

    @options.setter
    def options(self, options):
        cdef Options chosen = native_options(options)
        chosen.is_plain = self.series.options.is_plain
        set_options(self.pool, self.series, &chosen)

    @property
    def labels(self):
        return unpack_labels(field_bytes(self.series, LABELS))

    @labels.setter
    def labels(self, list labels not None):
        cdef bytes packed = pack_labels(labels)
        set_field(self.pool, self.series, LABELS, packed, len(packed))
        series_publish(self.series)

    @property
    def links(self):
        return field_bytes(self.series, LINKS)

    @links.setter
    def links(self, bytes links not None):
        if model.Links.unpack(links).pack() != links:
            raise ValueError("invalid links")
        set_field(self.pool, self.series, LINKS, links, len(links))
        series_publish(self.series)

    @property
    def source(self):
        return source_of(self.series)

    @property
    def destinations(self):
        cdef uint32_t i
        return [name_of(links_of(self.series), &rules_in(links_of(self.series))[i])
                for i in range(rule_count(self.series))]

    @property
    def memory(self):
        return self.series.bytes

    @property
    def chunk_count(self):
        return self.series.count

    def retained(self):
        cdef int64_t start = retained_from(self.series)
        cdef uint64_t count = self.series.samples
        cdef Buffer expired = Buffer(NULL, 0, 0)
        cdef Sample first = Sample(0, 0)
        cdef const Chunk *chunk
        cdef uint32_t i
        for i in range(self.series.count):
            chunk = chunk_at(self.series, i)
            if chunk.last.time >= start:
                read_chunk(chunk, 0, start - 1, &expired)
                count -= expired.used // sizeof(Sample)
                buffer_free(&expired)
                break
            count -= chunk.count
        sample_after(self.series, -1, &first)
        return count, first.time, last_sample(self.series).time

    def samples(self):
        cdef Buffer out = Buffer(NULL, 0, 0)
        cdef uint32_t i
        for i in range(self.series.count):
            read_chunk(chunk_at(self.series, i), retained_from(self.series), INT64_MAX, &out)
        try:
            return list(iter_unpack("qd", out.data[:out.used] if out.used else b""))
        finally:
            buffer_free(&out)

    def chunks(self):
        cdef const Chunk *chunk
        cdef uint32_t i
        found = []
        for i in range(self.series.count):
            chunk = chunk_at(self.series, i)
            found.append((chunk.first_time, chunk.last.time, chunk.count, chunk.size))
        return found

    def reopen_buckets(self):
        cdef uint32_t i
        before_rules(self.pool, self.series)
        for i in range(rule_count(self.series)):
            reopen(self.series, &rules_in(links_of(self.series))[i])

    def put(self, int64_t time, double value, *, bint may_be_expired):
        if time < (0 if may_be_expired else retained_from(self.series)):
            return False
        if time > last_time(self.series):
            series_append(self.pool, self.series, Sample(time, value))
        else:
            series_upsert(self.pool, self.series, Sample(time, value), POLICY_LAST)
        return True

    def delete(self, int64_t start, int64_t end):
        return series_delete(self.pool, self.series, max(start, 0), end)
