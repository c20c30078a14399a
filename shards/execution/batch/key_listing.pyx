"""KEYS as a long read (long_reads.pxd): a copy-on-write walk over one database.

The walk goes by slot, and within a slot in SCAN's order, so it can tell whether it has passed a
key. Before the first change of a matching key ahead of it, the key is listed if it exists, and
*noted* so that the walk skips it. The database is held, so that a flush does not free it.
"""

from protocol.errors import OVERSIZE_REPLY

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from protocol.buffer cimport buffer_append, buffer_free
from protocol.glob cimport glob_match
from protocol.native cimport prefetch
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.oversize cimport OVERSIZE_BYTES_MIN
from protocol.regrouping cimport is_relinking
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport SLOTS
from shards.execution.batch.long_reads cimport Reader
from shards.execution.call.runner cimport Runner
from shards.keyspace.entry cimport FLAG_EXPIRES, Entry, entry_expire_ms, entry_key
from shards.keyspace.hidden cimport is_hidden
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport Database, Key, Store, store_hash
from shards.keyspace.table cimport (
    EntryList, Table, bucket_entry, entries_push, reverse_bits, table_buckets, table_scan,
)

cdef enum:
    WHOLE_BUCKETS_MAX = 1024    # a smaller table is read in one go
    GROUP_KEYS = 256            # of a larger one
    PREFETCH_AHEAD = 8
    KEY_BYTES = 64              # a longer name counts as several keys
    STEPS_MIN = 4               # a database that takes fewer is listed in one piece

cdef Knob STEP_KEYS = knob("listing-step-keys", 4096, lowest=1)
# With more, the walk is finished in one piece.
cdef Knob NOTED_KEYS_MAX = knob("listing-noted-keys", 1 << 20, lowest=4)


def start_listing(Runner runner not None, list args not None):
    """Return the Reader for a KEYS, or None if that should run in one piece."""
    cdef Store *store = runner.shard.store
    cdef uint32_t number = store.physical[runner.context.database]
    cdef const Database *found = store.databases[number]
    # Relinking waits for listings, so a loop of them must not starve it.
    if found == NULL or not exceeds(found.size // STEPS_MIN, STEP_KEYS) or is_relinking():
        return None
    return KeyListing(runner.keyspace, number, args[1], runner.context.settings.reply_bytes_max)


cdef void before_change(void *owner, Store *store, const Key *key, Entry *entry) noexcept nogil:
    if (<KeyListing>owner).is_ahead(store, key) and (<KeyListing>owner).matches(
            key.data, key.length):
        with gil:
            (<KeyListing>owner).note(key, entry)


@cython.final
@cython.no_gc_clear
cdef class KeyListing(Reader):
    cdef bytes pattern
    cdef const char *pattern_data
    cdef size_t pattern_length
    cdef uint8_t pending[SLOTS]     # the slot had visible keys, and the walk has not finished it
    cdef uint32_t slot
    cdef uint64_t home              # table_scan's cursor in `slot`
    cdef dict noted                 # slot -> set of names
    cdef size_t noted_count
    cdef int64_t count
    cdef size_t limit               # the client's hard output limit; 0: none

    def __cinit__(self, Keyspace keyspace not None, uint32_t number, bytes pattern not None,
                  size_t limit):
        cdef uint32_t slot
        self.observe(keyspace, number, before_change)
        self.pattern, self.limit = pattern, limit
        self.pattern_data, self.pattern_length = self.pattern, len(pattern)
        self.noted = {}
        for slot in range(<uint32_t>SLOTS):
            self.pending[slot] = self.database.keys[slot] != NULL and not is_hidden(
                self.database.keys_tree, slot)

    cdef inline bint is_ahead(self, const Store *store, const Key *key) noexcept nogil:
        return store.databases[key.database] == self.database and self.pending[key.slot] and (
            key.slot != self.slot or reverse_bits(key.hash) >= reverse_bits(self.home))

    cdef inline bint matches(self, const char *name, size_t n) noexcept nogil:
        return (self.pattern_length == 1 and self.pattern_data[0] == c"*") or glob_match(
            self.pattern_data, self.pattern_length, name, n, False)

    cdef inline void add(self, const Entry *entry, const char *name, size_t n) noexcept:
        if not entry.key_flags & FLAG_EXPIRES or entry_expire_ms(entry) >= self.now_ms:
            reply_bulk(&self.body, name, n)
            self.count += 1

    cdef void note(self, const Key *key, const Entry *entry) noexcept:
        cdef bytes name = key.data[:key.length]
        cdef set noted = self.noted.get(key.slot)
        if noted is None:
            noted = self.noted[key.slot] = set()
        if name not in noted:
            noted.add(name)
            self.noted_count += 1
            if entry != NULL:
                self.add(entry, key.data, key.length)

    cdef bint step(self) except -1:
        cdef size_t effort = 0
        while self.slot < SLOTS:
            if self.body.used > OVERSIZE_BYTES_MIN and 0 < self.limit <= self.body.used:
                buffer_free(&self.body)
                buffer_append(&self.head, <const char *><bytes>OVERSIZE_REPLY, len(OVERSIZE_REPLY))
                return True
            if effort >= STEP_KEYS.value and not exceeds(self.noted_count, NOTED_KEYS_MAX):
                return False
            if self.pending[self.slot] and self.database.keys[self.slot] != NULL:
                effort += self.visit(self.database.keys[self.slot])
            else:
                self.home = 0
            if self.home == 0:
                self.pending[self.slot] = False
                if self.noted:
                    self.noted_count -= len(self.noted.pop(self.slot, ()))
                self.slot += 1
        reply_header(&self.head, c"*", self.count)
        return True

    cdef size_t visit(self, Table *table) except 0:
        """List the next group of a slot's keys, and return the effort. `home` is 0 at its end."""
        cdef Store *store = self.keyspace.store
        cdef EntryList *found = &store.scratch
        cdef uint64_t bucket, passed = reverse_bits(self.home)
        cdef size_t i, n = 0, effort = 1, repeated = 0
        cdef const char *name
        cdef set noted = self.noted.get(self.slot) if self.noted else None
        found.count = 0
        if self.home == 0 and table.old == NULL and table.mask < min(
                <size_t>WHOLE_BUCKETS_MAX, STEP_KEYS.value):
            for bucket in table_buckets(table)[:table.mask + 1]:
                if bucket:
                    entries_push(found, bucket_entry(bucket))
        else:
            self.home = table_scan(&store.rules, table, self.home, found)
            repeated = found.count      # if the table has shrunk, this home has earlier keys too
            while self.home and found.count < min(<size_t>GROUP_KEYS, STEP_KEYS.value):
                self.home = table_scan(&store.rules, table, self.home, found)
        for i in range(found.count):
            if i + PREFETCH_AHEAD < found.count:
                prefetch(found.entries[i + PREFETCH_AHEAD])
            name = entry_key(found.entries[i], &n)
            effort += 1 + n // KEY_BYTES
            if (self.matches(name, n) and (noted is None or name[:n] not in noted)
                    and (i >= repeated or reverse_bits(store_hash(store, name, n)) >= passed)):
                self.add(found.entries[i], name, n)
        return effort
