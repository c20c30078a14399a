"""Eviction; the contract is in eviction.pxd."""

from array import array

cimport cython
from libc.math cimport sqrt
from libc.stdint cimport INT64_MAX, int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, strlen

from shards.series_tables.link_usage cimport find_usage
from protocol.native cimport likely, prefetch, unlikely
from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport (
    USES_MAX, Entry, entry_bytes, entry_clock, entry_expire_ms, entry_has_pointer, entry_key,
    entry_pointer, entry_set_lru, entry_type, entry_uses,
)
from shards.keyspace.fenwick cimport fenwick_find, fenwick_next
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    REMOVED_EVICTED, Database, Key, Store, store_entry_footprint, store_frequency, store_hash,
    store_idle_seconds, store_random, store_remove,
)
from shards.keyspace.table cimport (
    Table, bucket_entry, table_find_bits, table_knows_homes, table_neighbours, table_prefetch,
)
from shards.types cimport naming

cdef enum:
    TRIES_MAX = 4               # before all keys are taken to be locked
    LARGE_KEY_SHARE = 16        # a large key takes more than 1/16 of its shard's memory
    WEIGHED_BYTES_MAX = 128 << 10   # under a density policy, a larger key weighs no more
    ENTRY_OVERHEAD_BYTES = 24   # its bucket and malloc's header
    DENSITY_SCALE = 256         # of scores, which are integers
    LFU_COUNTER_START = 5


@cython.final
@cython.no_gc_clear
cdef class Evictor:
    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.store = keyspace.store
        self.configure(b"noeviction", 5)

    def configure(self, bytes policy not None, uint32_t samples, databases=()):
        """Apply a policy and maxmemory-samples. `databases`, if any, are all that it covers."""
        if not all([0 <= number < self.store.database_count for number in databases]):
            raise ValueError("no such database")
        self.cache_list = array("H", sorted(set(databases))).tobytes()
        self.caches = <const uint16_t *><const char *>self.cache_list if databases else NULL
        self.cache_count = <uint32_t>len(self.cache_list) // sizeof(uint16_t)
        if policy != self.policy:
            self.count = 0              # what was good by another measure
            if self.policy is not None and self.policy.endswith(b"-lfu"):
                self.lfu_until_ms = self.store.now_ms
        self.policy = policy
        self.evicts = policy != b"noeviction"
        self.expiring = policy.startswith(b"volatile-")
        self.random = policy.endswith(b"-random")
        self.by_ttl = policy == b"volatile-ttl"
        self.by_density = policy.endswith(b"-density")
        self.samples = max(1, samples)
        self.neighbours = 1 if self.random else min(self.samples, <uint32_t>DRAWN_MAX)
        self.draws = min(<uint32_t>DRAWN_MAX // self.neighbours, <uint32_t>DRAWS_MAX)

    def forget(self):
        """Look for candidates anew: those there are may be another shard's by now."""
        self.count = 0

    def evict(self):
        """Evict one key; whether there was one."""
        return self.evict_one(0) == EVICTED_KEY

    def reset_statistics(self):
        self.evicted = 0

    cdef uint64_t evictable_keys(self) noexcept:
        """The number of keys that the policy may evict. O(databases)"""
        cdef uint64_t keys = 0
        cdef uint32_t i
        for i in range(covered_count(self)):
            keys += evictable_in(self, covered(self, i))
        return keys

    cdef uint64_t database_bytes(self) noexcept:
        """The memory of the databases that the policy covers. O(databases)"""
        cdef const Database *database
        cdef uint64_t total = 0
        cdef uint32_t i
        for i in range(covered_count(self)):
            database = self.store.databases[covered(self, i)]
            if database != NULL and database.size:
                total += database.pool.bytes
        return total

    cdef void sample(self) noexcept:
        """Replace the candidates with a fresh sample, which updates `threshold`."""
        self.count = 0
        self.is_last_try = False
        if self.evicts and self._draw() and self.count:
            self.threshold = self.pool[self.count - min(self.count, <uint32_t>DRAWS_MAX)].score

    cdef Evicted evict_one(self, uint64_t bar) noexcept:
        """Evict the best candidate that scores at least `bar`."""
        cdef uint32_t _try
        cdef bint fresh, tried
        if not self.evicts:
            return EVICTED_NONE
        for _try in range(<uint32_t>TRIES_MAX):
            self.is_last_try = _try == TRIES_MAX - 1
            fresh = self.due == 0 or self.count == 0 or self.pool[self.count - 1].score < bar
            if fresh and not self._draw():
                return EVICTED_NONE
            tried = False
            while self.count and self.pool[self.count - 1].score >= bar:
                tried = True
                if self._take_best(bar):
                    self.due -= 1
                    return EVICTED_KEY
            if fresh and not tried and bar:
                return EVICTED_OUTRANKED
        return EVICTED_LOCKED

    cdef bint _take_best(self, uint64_t bar) noexcept:
        """Take the best candidate out of the pool, and evict it if it is still the best."""
        cdef Store *store = self.store
        cdef Candidate best = self.pool[self.count - 1]
        cdef Database *database = store.databases[best.database]
        cdef Entry *entry = bucket_entry(best.bucket)
        cdef uint64_t score
        cdef Key key
        self.count -= 1
        if database == NULL or not is_covered(self, best.database) or table_find_bits(
                database.keys[best.slot], best.hash, best.bucket) == NULL:
            return False                # it has gone, or was written anew
        if self.expiring and entry_expire_ms(entry) < 0:
            return False
        score = self._score(entry)
        if score < best.score and (
                score < bar or self.count and score < self.pool[self.count - 1].score):
            best.score = score          # it has been used since it was drawn
            self._offer(&best)
            return False
        if self.count and score == self.pool[self.count - 1].score and wins_tie(self, entry):
            return False
        key.data = entry_key(entry, &key.length)
        key.hash = store_hash(store, key.data, key.length)
        key.slot = best.slot
        key.database = best.database
        if store.locked != NULL and store.locked(store.locks, key.hash, key.slot):
            return False
        store_remove(store, &key, entry, REMOVED_EVICTED)
        self.evicted += 1
        return True

    cdef uint64_t _score(self, const Entry *entry) noexcept:
        if self.random:
            return 0
        if self.by_ttl:
            return INT64_MAX - entry_expire_ms(entry)
        if likely(naming.naming_hooks[<int>entry_type(entry)].source == NULL):
            return disuse(self, entry, entry)
        return min(disuse(self, entry, entry), disuse_of_source(self, entry))

    cdef bint _draw(self) noexcept:
        """Draw keys of each database, and offer them to the pool; whether there are any."""
        cdef uint32_t i
        if self.random and draw_from_one(self):
            self.due = self.draws
            return True
        self.due = 0
        for i in range(covered_count(self)):
            if evictable_in(self, covered(self, i)):
                self._draw_from(covered(self, i))
                self.due = self.draws
        return self.due != 0

    cdef void _draw_from(self, uint32_t number) noexcept:
        """Each draw takes neighbours, as tables keep keys in the order of their hashes: they are as
        good as keys drawn one by one, with fewer waits for memory.

        What is needed next is prefetched for all draws before it is looked at for the first one.
        """
        cdef Store *store = self.store
        cdef Database *database = store.databases[number]
        cdef Table **tables = database.expiring if self.expiring else database.keys
        cdef uint32_t *tree = database.expiring_tree if self.expiring else database.keys_tree
        cdef uint64_t total = database.expiring_size if self.expiring else database.size
        cdef uint32_t slots[DRAWS_MAX]
        cdef uint64_t places[DRAWS_MAX]
        cdef uint64_t buckets[DRAWN_MAX]
        cdef uint32_t homes[DRAWN_MAX]          # the slots of these
        cdef uint32_t i, slot, left, tables_left, found, count = 0
        cdef uint64_t place
        cdef Candidate candidate
        for i in range(self.draws):
            slots[i] = fenwick_find(tree, ((store_random(store) >> 32) * total) >> 32)
            prefetch(&tables[slots[i]])
        for i in range(self.draws):
            prefetch(tables[slots[i]])
        for i in range(self.draws):
            places[i] = store_random(store)
            table_prefetch(tables[slots[i]], places[i])
        for i in range(self.draws):
            slot = slots[i]
            place = places[i]
            left = self.neighbours
            tables_left = left + 1
            while True:
                found = <uint32_t>table_neighbours(tables[slot], place, left, &buckets[count])
                left -= found
                while found:
                    prefetch(bucket_entry(buckets[count]))
                    homes[count] = slot
                    count += 1
                    found -= 1
                tables_left -= 1
                if likely(left == 0) or tables_left == 0:
                    break
                slot = fenwick_next(tree, slot + 1)
                if slot == SLOTS:
                    slot = fenwick_next(tree, 0)
                place = 0
        for i in range(count):
            candidate.score = self._score(bucket_entry(buckets[i]))
            if self.count == CANDIDATES_MAX and candidate.score <= self.pool[0].score:
                continue
            if belongs_to_undo(bucket_entry(buckets[i])) and not self.is_last_try:
                continue
            candidate.bucket = candidate.hash = buckets[i]
            candidate.slot = homes[i]
            candidate.database = number
            if not table_knows_homes(database.keys[candidate.slot]):
                candidate.hash = hash_of(store, bucket_entry(buckets[i]))
            self._offer(&candidate)

    cdef void _offer(self, const Candidate *candidate) noexcept:
        """Put a key into the pool, the worst candidate making room if that is full.

        It may be there already: the second time that it is taken it has gone.
        """
        cdef uint32_t place
        if self.count < CANDIDATES_MAX:
            place = self.count
            self.count += 1
            while place and self.pool[place - 1].score > candidate.score:
                self.pool[place] = self.pool[place - 1]
                place -= 1
        else:
            place = 0
            while place + 1 < self.count and self.pool[place + 1].score < candidate.score:
                self.pool[place] = self.pool[place + 1]
                place += 1
        self.pool[place] = candidate[0]

    def check(self):
        """Raise AssertionError if an invariant is broken."""
        cdef uint32_t i
        assert self.count <= CANDIDATES_MAX
        for i in range(1, self.count):
            assert self.pool[i - 1].score <= self.pool[i].score


cdef inline uint64_t evictable_in(Evictor evictor, uint32_t number) noexcept:
    cdef const Database *database = evictor.store.databases[number]
    if database == NULL:
        return 0
    return database.expiring_size if evictor.expiring else database.size


cdef bint draw_from_one(Evictor evictor) noexcept:
    """Refill the pool from a random key's database, and return whether it has candidates now.

    All scores tie under a random policy, so a pool of several databases would favor one of them.
    """
    cdef uint64_t place = store_random(evictor.store) % max(evictor.evictable_keys(), 1ULL)
    cdef uint32_t i, number
    evictor.count = 0
    for i in range(covered_count(evictor)):
        number = covered(evictor, i)
        if place < evictable_in(evictor, number):
            evictor._draw_from(number)
            break
        place -= evictable_in(evictor, number)
    return evictor.count != 0


cdef inline bint belongs_to_undo(const Entry *entry) noexcept nogil:
    cdef const char *prefix = b"shardctl:undo:"     # its receipts, and its staging marker
    cdef size_t n
    cdef const char *key = entry_key(entry, &n)
    return n >= strlen(prefix) and memcmp(key, prefix, strlen(prefix)) == 0


cdef uint64_t sparseness(Evictor evictor, const Entry *entry, const Entry *usage) noexcept:
    """The inverse of a key's expected hits per byte: (idle + 1/2) * sqrt(bytes) / (1 + uses)."""
    cdef const Store *store = evictor.store
    cdef uint64_t idle = store_idle_seconds(store, usage), uses = entry_uses(usage)
    cdef uint64_t size = ENTRY_OVERHEAD_BYTES + (
        store_entry_footprint(store, entry) if entry_has_pointer(entry) else entry_bytes(entry))
    if unlikely(evictor.lfu_until_ms) and (
            <int64_t>idle > (store.now_ms - evictor.lfu_until_ms) // 1000 + 1):
        # It has not been used since an LFU policy ended, so its clock is a minute and a counter.
        idle = <uint16_t>(store.now_ms // 60000 - (entry_clock(usage) >> 8)) * 60
        idle = max(idle, <uint64_t>max(store.now_ms - evictor.lfu_until_ms, 0) // 1000)
        uses = max(entry_clock(usage) & 0xFF, <uint32_t>LFU_COUNTER_START) - LFU_COUNTER_START
        uses = min(uses, <uint64_t>USES_MAX)
    if size > <uint64_t>WEIGHED_BYTES_MAX:
        # A huge value that is in use must survive even a cache that turns over in a second.
        size = 0 if idle <= 1 and uses else <uint64_t>WEIGHED_BYTES_MAX
    return <uint64_t>((idle + 0.5) * sqrt(<double>size) * DENSITY_SCALE / (1 + uses))


cdef inline uint64_t disuse(Evictor evictor, const Entry *entry, const Entry *usage) noexcept:
    """A key's score under an LRU, LFU or density policy, if it was used as `usage` was."""
    cdef const Store *store = evictor.store
    if store.lfu:
        return 255 - store_frequency(store, usage)
    if evictor.by_density:
        return sparseness(evictor, entry, usage)
    cdef int64_t last_used = store.now_ms // 1000 - store_idle_seconds(store, usage)
    return <uint64_t>INT64_MAX - <uint64_t>last_used


cdef uint64_t disuse_of_source(Evictor evictor, const Entry *entry) noexcept:
    """The score of the key that feeds this one, as of its last write, or the highest score."""
    cdef Entry stand_in = entry[0]
    cdef uint32_t usage
    cdef size_t n
    cdef const char *source = naming.naming_hooks[<int>entry_type(entry)].source(
        entry_pointer(entry), &n)
    if source == NULL or not find_usage(source, n, &usage):
        return INT64_MAX
    entry_set_lru(&stand_in, usage)
    return disuse(evictor, entry, &stand_in)


cdef inline bint wins_tie(Evictor evictor, const Entry *entry) noexcept:
    """Whether a key is large and in use.

    The LRU clock counts seconds, so all keys tie when the cache turns over faster than that.
    """
    cdef Store *store = evictor.store
    return (not (evictor.random or evictor.by_ttl or store.lfu)
            and store_idle_seconds(store, entry) == 0
            and store_entry_footprint(store, entry) > store.used_memory // LARGE_KEY_SHARE)


cdef uint64_t hash_of(const Store *store, const Entry *entry) noexcept nogil:
    cdef size_t n
    cdef const char *key = entry_key(entry, &n)
    return store_hash(store, key, n)
