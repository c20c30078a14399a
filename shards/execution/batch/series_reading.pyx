"""A query by labels, such as TS.MRANGE, as a long read (long_reads.pxd).

At its position it takes the candidates from the label index. It then sorts them, and reads them in
the order of the reply. A candidate that is about to change is read at once, and its result saved.
The reply is a stream for `merge_streams` (shards/modules/timeseries/merging.py).
"""

import heapq
from functools import partial

import msgpack

from protocol.errors import OVERSIZE_ERROR, CommandError
from shards.modules.search.index.acl import ALL_KEYS
from shards.modules.timeseries.query_commands import LONG_IF, NO_ACCESS, admit, parse

cimport cython
from libc.stdint cimport uint32_t, uint64_t

from protocol.buffer cimport buffer_append, buffer_free
from protocol.native_knobs cimport Knob, at_least, knob
from protocol.oversize cimport OVERSIZE_BYTES_MIN
from protocol.regrouping cimport former_slot, is_relinking
from protocol.reply cimport reply_error
from protocol.slots cimport key_slot
from shards.execution.batch.long_reads cimport Reader
from shards.execution.call.runner cimport Runner
from shards.keyspace.entry cimport FLAG_EXPIRES, Entry, entry_expire_ms, entry_pointer, entry_type
from shards.keyspace.store cimport Key, Store, store_hash, store_touch
from shards.keyspace.table cimport Table, bucket_entry, table_find
from shards.modules.timeseries cimport series as structure
from shards.modules.timeseries.chunk cimport Sample
from shards.modules.timeseries.labels cimport Ticket, find_candidates, passes
from shards.modules.timeseries.results cimport Extractor, Result
from shards.modules.timeseries.series cimport (
    LINKS, Series, chunks_until, field_bytes, links_of, name_of, rule_count, rules_in, source_of,
)

cdef enum:                      # effort is counted in rows
    SERIES_EFFORT = 32
    CHUNK_EFFORT = 256
    SORT_EFFORT = 8             # of each candidate

cdef Knob STEP_EFFORT = knob("query-step-rows", 8192, lowest=SORT_EFFORT)


def start_query(bytes name, Runner runner not None, list args not None):
    """Return the Reader for a query, or None if it is invalid: its handler then reports that."""
    try:
        request, count = parse(name, args[1:])
        return SeriesReader(runner, request, count, admit(runner.context, name))
    except CommandError:
        return None


SERIES_STARTERS = {
    f"SHARDIS.{name}": partial(start_query, name.lower().encode()) for name in LONG_IF}


cdef inline const Series *series_in(const Entry *entry) noexcept nogil:
    if entry == NULL or entry_type(entry) != structure.SERIES_TYPE:
        return NULL
    return <const Series *>entry_pointer(entry)


cdef inline size_t least_bytes(Result result) noexcept:
    """The least RESP that the rest of a result makes: 4 bytes for each number of 8."""
    return result.text.used + (result.rows.used - result.taken) // 2


cdef void before_change(void *owner, Store *store, const Key *key, Entry *entry) noexcept nogil:
    if series_in(entry) != NULL:
        with gil:
            (<SeriesReader>owner).before_change(series_in(entry))


@cython.final
@cython.no_gc_clear
cdef class SeriesReader(Reader):
    cdef Extractor extractor
    cdef list matchers          # that the candidates have yet to pass
    cdef object may_read        # tests a key against the user's ACL; None: all keys pass
    cdef bytes slots            # the shard's at the start, as in Context
    cdef bint touches, wants_latest, is_whole
    cdef set pending            # candidates that have neither been read nor changed
    cdef dict saved             # candidate -> Result, from before its change
    cdef list unsorted          # candidates
    cdef list runs              # sorted lists of (group, key, address, candidate)
    cdef object order           # an iterator that merges them; None while there are unsorted ones
    cdef Result current         # whose records are being written; or None
    cdef bytes error
    cdef object pack
    cdef size_t effort          # in this step
    cdef size_t limit           # the client's hard output limit; 0: none, or the worker reduces
    cdef size_t reply_bytes     # a lower bound, from the series that have been read

    def __cinit__(self, Runner runner not None, request, count, may_read):
        cdef Store *store = runner.shard.store
        cdef uint32_t number = store.physical[runner.context.database]
        self.extractor = Extractor(request, runner.shard.resp)
        self.may_read = None if may_read is ALL_KEYS else may_read
        self.slots, self.wants_latest = runner.context.slots, request.wants_latest
        self.touches = not (store.no_touch or request.lists_keys)
        if request.grouped_by is None:
            self.limit = runner.context.settings.reply_bytes_max
        self.is_whole = is_relinking()      # which waits for readers, and must not starve
        self.matchers, self.pending, self.saved, self.runs = [], set(), {}, []
        if store.databases[number] != NULL:
            self.pending = find_candidates(request.matchers, self.matchers)
            self.observe(runner.keyspace, number, before_change)
        self.unsorted = list(self.pending)
        self.pack = msgpack.Packer().pack
        self.write((count,))

    cdef int write(self, tuple record) except -1:
        cdef bytes packed = self.pack(record)
        buffer_append(&self.body, <const char *>packed, len(packed))
        return 0

    cdef int count_reply(self, size_t added) except -1:
        """Raises CommandError once the client cannot take the reply."""
        self.reply_bytes += added
        if self.reply_bytes > OVERSIZE_BYTES_MIN and 0 < self.limit <= self.reply_bytes:
            raise CommandError(OVERSIZE_ERROR)
        return 0

    cdef Entry *find_in(self, uint32_t slot, bytes name) noexcept:
        cdef Table *table = self.database.keys[slot]
        cdef uint64_t *bucket = NULL if table == NULL else table_find(
            table, store_hash(self.keyspace.store, name, len(name)), name, len(name))
        return NULL if bucket == NULL else bucket_entry(bucket[0])

    cdef Entry *find(self, bytes name) noexcept:
        """A key of the database, even after a flush, if it is visible at the reader's position."""
        cdef uint32_t slot = key_slot(name, len(name))
        if self.slots is not None and not (<const char *>self.slots)[slot]:
            return NULL
        cdef Entry *entry = self.find_in(slot, name)
        if entry == NULL and is_relinking():
            entry = self.find_in(former_slot(name, len(name)), name)
        if entry != NULL and entry.key_flags & FLAG_EXPIRES and (
                entry_expire_ms(entry) < self.now_ms):
            return NULL
        return entry

    cdef Result read(self, Ticket ticket):
        """The result of a pending candidate, or None. Raises CommandError."""
        self.pending.remove(ticket)
        cdef Entry *entry = self.find(ticket.key)
        cdef const Series *series = series_in(entry)
        cdef const Series *source = NULL
        if series == NULL or series.ticket != &ticket.stub:
            return None
        if self.may_read is not None and not self.may_read(ticket.key):
            if self.extractor.lists_keys:
                return None
            raise CommandError(NO_ACCESS)
        if self.touches:
            store_touch(self.keyspace.store, entry)
        if self.wants_latest and source_of(series) is not None:
            source = series_in(self.find(source_of(series)))
        if self.extractor.has_range:
            self.effort += CHUNK_EFFORT * <size_t>max(
                <long>chunks_until(series, self.extractor.query.end)
                - chunks_until(series, self.extractor.query.start), 0)
        cdef Result result = self.extractor.extract(
            ticket.key, series, None if source == NULL else field_bytes(source, LINKS))
        if result is not None:
            self.count_reply(least_bytes(result))
        return result

    cdef int save(self, const Series *series) except -1:
        if series == NULL or series.ticket == NULL:
            return 0
        cdef Ticket ticket = <Ticket>series.ticket.ticket
        if ticket in self.pending and passes(ticket, self.matchers):
            self.saved[ticket] = self.read(ticket)
        return 0

    cdef void before_change(self, const Series *series) noexcept:
        """The series may be in another database, from which it is about to move to this one."""
        cdef uint32_t i
        if self.error is not None:
            return
        try:
            self.save(series)
            for i in range(rule_count(series) if self.wants_latest else 0):
                name = name_of(links_of(series), &rules_in(links_of(series))[i])
                self.save(series_in(self.find(name)))
        except CommandError as error:
            self.error = error.message

    cdef int sort_some(self) except -1:
        cdef Py_ssize_t count = STEP_EFFORT.value // SORT_EFFORT
        cdef list some = self.unsorted[-count:], run = []
        cdef Ticket ticket
        del self.unsorted[-count:]
        for ticket in some:
            if passes(ticket, self.matchers):
                group = self.extractor.group_of(ticket.labels) or b""
                run.append((group, ticket.key, <size_t><void *>ticket, ticket))
            else:
                self.pending.discard(ticket)
        run.sort(reverse=True)
        self.runs.append(run)
        self.effort += SORT_EFFORT * len(some)
        if not self.unsorted:
            self.order = heapq.merge(*map(drain, self.runs))
        return 0

    cdef bint read_some(self) except -1:
        """Write the next record, if its series has one. False: all are written."""
        cdef Result result = self.current
        if result is None:
            item = next(self.order, None)
            if item is None:
                return False
            ticket = (<tuple>item)[3]
            result = self.read(ticket) if ticket in self.pending else self.saved.pop(ticket)
            self.effort += SERIES_EFFORT
            if result is None:
                return True
        cdef size_t start = result.taken, counted = least_bytes(result)
        cdef tuple record = self.extractor.next_record(result, STEP_EFFORT.value)
        if self.limit:
            self.count_reply(len(record[1]) + least_bytes(result) - counted)
        self.write(record)
        self.effort += (result.taken - start) // sizeof(Sample)
        self.current = result if result.taken < result.rows.used else None
        return True

    cdef bint step(self) except -1:
        self.effort = 0
        try:
            while self.error is None:
                if at_least(self.effort, STEP_EFFORT) and not self.is_whole:
                    return False
                if self.order is None:
                    self.sort_some()
                elif not self.read_some():
                    return True
        except CommandError as error:
            self.error = error.message
        buffer_free(&self.body)
        reply_error(&self.head, self.error, len(self.error))
        return True

    def check(self):
        """Raise AssertionError if an invariant is broken. O(candidates)"""
        assert self.pending.isdisjoint(self.saved)
        assert not self.pending or (self.database != NULL and self.database.holders)
        assert self.current is None or self.current.taken < self.current.rows.used


def drain(list run):
    """Yield a list's items from its end, so that they are freed one by one."""
    while run:
        yield run.pop()
