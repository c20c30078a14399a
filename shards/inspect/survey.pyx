"""See survey.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.math cimport exp
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, malloc

from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from protocol.slots cimport SLOTS, key_slot
from shards.inspect.hot_keys cimport HotKeys
from shards.keyspace.entry cimport entry_string_length
from shards.keyspace.keyspace cimport (
    TYPE_STRING, Database, Entry, EntryList, Keyspace, Store, entry_key, entry_type,
    store_entry_footprint, store_hash, store_value_length, store_walk,
)
from shards.keyspace.table cimport table_size
from shards.types.registry cimport type_name

from protocol.introspection import key_names

cdef enum:
    STEP_KEYS = 64              # between two looks at the clock
    SAMPLES_MAX = 500           # between two calls of `fold`
    LINE_BYTES_MAX = 160        # of a slot in INFO; five numbers of 20 digits fit
    LARGEST = 20
    BUSIEST = 20
    CANDIDATES_MAX = 128        # before all but the largest are forgotten

cdef size_t NAME_BYTES_MAX = key_names.NAME_BYTES_MAX
cdef double RATE_SECONDS = 10.0         # over about which operations are averaged
cdef double LEAST_RATE = 0.05           # below, a key is forgotten


@cython.final
cdef class Top:
    def __cinit__(self):
        self.candidates = []
        self.found = []

    cdef int add(self, tuple one) except -1:
        self.candidates.append(one)
        if len(self.candidates) >= CANDIDATES_MAX:
            self.candidates = sorted(self.candidates, reverse=True)[:LARGEST]
            self.least = self.candidates[len(self.candidates) - 1][0]
        return 0

    cdef int end_round(self) except -1:
        self.found = sorted(self.candidates, reverse=True)[:LARGEST]
        self.candidates = []
        self.least = 0
        return 0

    def best(self):
        """Those of the last whole round, or of the first one so far."""
        return self.found or sorted(self.candidates, reverse=True)[:LARGEST]


@cython.final
cdef class Survey:
    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.slots = <SlotFigures *>calloc(SLOTS, sizeof(SlotFigures))
        if self.slots == NULL:
            raise MemoryError
        self.largest = Top()
        self.longest = Top()
        self.hot = HotKeys()

    def __dealloc__(self):
        free(self.slots)

    # -- operations

    cdef bint note(self, uint32_t database, const char *key, size_t n, uint32_t slot) except -1:
        cdef uint64_t hash = store_hash(self.keyspace.store, key, n) + database
        cdef bytes name
        self.slots[slot].samples += 1
        self.samples += 1
        if n <= NAME_BYTES_MAX:
            self.hot.note(database, key, n, hash)
        else:
            name = listed_name(key, n, slot)
            self.hot.note(database, name, len(name), hash)
        return self.samples < SAMPLES_MAX

    def fold(self, uint64_t commands, double seconds, double[::1] totals=None):
        """Make rates of the samples; so many commands ran since the last call. O(slots)

        Also add each slot's estimated operations to `totals`.
        """
        cdef uint32_t slot
        cdef double kept, part, stands_for = 1
        if seconds <= 0:
            return
        kept = exp(-seconds / RATE_SECONDS)
        # All commands were sampled unless there were too many.
        if self.samples >= SAMPLES_MAX and commands > self.samples:
            stands_for = <double>commands / self.samples
        part = stands_for * (1 - kept) / seconds
        for slot in range(<uint32_t>SLOTS):
            self.slots[slot].rate = self.slots[slot].rate * kept + self.slots[slot].samples * part
            if totals is not None:
                totals[slot] += self.slots[slot].samples * stands_for
            self.slots[slot].samples = 0
        self.samples = 0
        self.hot.age(seconds, stands_for)

    # -- memory

    def walk(self, int64_t budget_us):
        """Look at the next entries for about so many microseconds."""
        cdef Store *store = self.keyspace.store
        cdef int64_t end = clock_ns(CLOCK_MONOTONIC) + budget_us * 1000
        cdef uint32_t number
        while clock_ns(CLOCK_MONOTONIC) < end:
            number = store.physical[self.database]
            store.scratch.count = 0
            self.cursor = store_walk(
                store, number, False, self.cursor, STEP_KEYS, 0, SLOTS - 1, &store.scratch)
            self.measure(&store.scratch)
            if self.cursor == 0:
                self.database += 1
                if self.database == store.database_count:
                    self.end_round()
                    return

    cdef int measure(self, const EntryList *found) except -1:
        """Add up what the entries of a step take, and keep the largest in mind."""
        cdef Store *store = self.keyspace.store
        cdef Entry *entry
        cdef SlotFigures *slot
        cdef const char *key
        cdef size_t i, n
        cdef uint64_t size, length
        for i in range(found.count):
            entry = found.entries[i]
            key = entry_key(entry, &n)
            size = store_entry_footprint(store, entry) + sizeof(uint64_t)  # as MEMORY USAGE
            slot = &self.slots[key_slot(key, n)]
            slot.seen_bytes += size
            slot.seen_keys += 1
            self.round_bytes += size
            self.round_keys += 1
            length = store_value_length(store, entry) if entry_type(entry) != TYPE_STRING else 0
            if size <= self.largest.least and length <= self.longest.least:
                continue
            name = listed_name(key, n, slot - self.slots)
            kind = type_name(entry_type(entry))
            if size > self.largest.least:
                self.largest.add((size, length_of(store, entry), kind, self.database, name))
            if length > self.longest.least:
                self.longest.add((length, size, kind, self.database, name))
        return 0

    cdef int end_round(self) except -1:
        """All entries were looked at; the next round begins."""
        cdef uint32_t i
        cdef SlotFigures *slot
        for i in range(<uint32_t>SLOTS):
            slot = &self.slots[i]
            slot.average = <double>slot.seen_bytes / slot.seen_keys if slot.seen_keys else 0
            slot.seen_bytes = slot.seen_keys = 0
        self.average = <double>self.round_bytes / self.round_keys if self.round_keys else 0
        self.round_bytes = self.round_keys = 0
        self.rounds += 1
        self.largest.end_round()
        self.longest.end_round()
        self.database = 0
        self.cursor = 0
        return 0

    # -- answers

    def slot_lines(self, const double[::1] totals=None):
        """Keys, bytes and operations per second of each slot that has any, as INFO has them.

        A slot that the walk has not come to yet has entries as large as those elsewhere. O(slots)
        """
        cdef Store *store = self.keyspace.store
        cdef Database *database
        cdef SlotFigures *slot
        cdef uint32_t i, number
        cdef uint64_t keys, tenths, total
        cdef double average = self.average
        cdef size_t used = 0
        cdef char *text = <char *>malloc(SLOTS * LINE_BYTES_MAX)
        if text == NULL:
            raise MemoryError
        if average == 0 and self.round_keys:
            average = <double>self.round_bytes / self.round_keys
        for i in range(<uint32_t>SLOTS):
            keys = 0
            for number in range(store.database_count):
                database = store.databases[number]
                if database != NULL and database.size:
                    keys += table_size(database.keys[i])
            slot = &self.slots[i]
            total = 0 if totals is None else <uint64_t>(totals[i] * 10 + 0.5)
            if keys == 0 and total == 0 and slot.rate < LEAST_RATE:
                continue
            tenths = <uint64_t>(slot.rate * 10 + 0.5)
            used += snprintf(
                text + used, LINE_BYTES_MAX,
                b"slot_%u:keys=%llu,memory=%llu,ops_per_sec=%llu.%u,ops=%llu.%u\r\n",
                i, <unsigned long long>keys, <unsigned long long>(keys * average_of(slot, average)),
                <unsigned long long>(tenths // 10), <unsigned int>(tenths % 10),
                <unsigned long long>(total // 10), <unsigned int>(total % 10))
        try:
            return PyBytes_FromStringAndSize(text, used)
        finally:
            free(text)

    def largest_keys(self):
        """(bytes, elements, type, database, key), the largest first. O(1)"""
        return self.largest.best()

    def longest_keys(self):
        """(elements, bytes, type, database, key) of collections, the longest first. O(1)"""
        return self.longest.best()

    def looked_at(self):
        """How many of a hundred keys the walk has come to. O(databases)"""
        cdef uint64_t keys = 0
        cdef uint32_t number
        if self.rounds:
            return 100.0
        for number in range(self.keyspace.store.database_count):
            keys += self.keyspace.size(number)
        return min(100.0, 100.0 * self.round_keys / keys) if keys else 100.0

    def busiest_keys(self):
        """(operations per second, database, key), the busiest first. O(1)"""
        return self.hot.busiest(BUSIEST, LEAST_RATE)

    def check(self):
        """Raise AssertionError if an invariant is broken. O(slots)"""
        cdef uint32_t i
        cdef uint64_t size = 0, keys = 0, samples = 0
        cdef Top top
        for i in range(<uint32_t>SLOTS):
            size += self.slots[i].seen_bytes
            keys += self.slots[i].seen_keys
            samples += self.slots[i].samples
            assert self.slots[i].average >= 0 and self.slots[i].rate >= 0
        assert (size, keys, samples) == (self.round_bytes, self.round_keys, self.samples)
        for top in (self.largest, self.longest):
            assert len(top.candidates) < CANDIDATES_MAX and len(top.found) <= LARGEST
        self.hot.check()


cdef bytes listed_name(const char *key, size_t n, uint32_t slot):
    """Return a key's name, or its abbreviation if it is long."""
    start = PyBytes_FromStringAndSize(key, min(n, NAME_BYTES_MAX))
    return start if n <= NAME_BYTES_MAX else key_names.abbreviation(start, n, slot)


cdef uint64_t length_of(const Store *store, const Entry *entry) noexcept:
    """How many elements a value has; of a string, bytes."""
    if entry_type(entry) != TYPE_STRING:
        return store_value_length(store, entry)
    return entry_string_length(entry)


cdef double average_of(const SlotFigures *slot, double elsewhere) noexcept:
    """The bytes of an entry of this slot."""
    if slot.average:
        return slot.average
    return <double>slot.seen_bytes / slot.seen_keys if slot.seen_keys else elsewhere
