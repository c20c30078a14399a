"""Defragmentation: moves keys so that the gaps between them merge into whole free pages.

A block that directly follows a gap is reallocated. malloc picks the smallest gap that fits, so
small gaps fill up while large ones grow. Each pass moves the first blocks of every run of live
ones, so it takes a few passes to clear a sparse region.

Entries, slot tables, listpacks and intsets move, and so do the parts of sorted sets, and of hashes
and sets of up to DICT_BYTES_MAX. The nodes of other collections do not.

That is too slow for the thinly spread gaps that a slot move leaves. A pass with a Zone (zone.pxd)
instead moves all such blocks out of one range of the heap.
"""

cimport cython
from libc.stdint cimport intptr_t, uint32_t, uint64_t, uintptr_t
from libc.string cimport memcpy

from protocol.native cimport prefetch
from protocol.slots cimport SLOTS
from shards.keyspace.entry cimport (
    FLAG_EXPIRES, TYPE_STRING, Entry, entry_bytes, entry_encoding, entry_key, entry_pointer,
    entry_set_pointer, entry_type,
)
from shards.keyspace.fenwick cimport fenwick_next
from shards.keyspace.hidden cimport is_hidden
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport LISTEN_BEFORE, Database, Key, Store, store_find, store_key_of
from shards.keyspace.table cimport (
    Table, bucket_entry, bucket_of, table_buckets, table_bytes, table_find_bits,
)
from shards.keyspace.zone cimport Zone
from shards.memory.allocation cimport Pool, malloc_usable_size, pool_alloc, pool_free, pool_resize
from shards.types.dict cimport SEGMENT_BUCKETS, Dict, dict_relocate
from shards.types.intset cimport Intset, intset_bytes
from shards.types.kinds cimport (
    ENCODING_HT, ENCODING_INTSET, ENCODING_LISTPACK, ENCODING_LISTPACK_EX, ENCODING_SKIPLIST,
    TYPE_HASH, TYPE_SET, TYPE_ZSET,
)
from shards.types.listpack cimport Listpack
from shards.types.scoretree cimport Zset, zset_relocate

from shards.memory.heap import heap_start

cdef extern from "<unistd.h>":
    void *sbrk(intptr_t)

cdef enum:
    STEP_BUCKETS_MAX = 16
    ZONE_STEP_BUCKETS_MAX = 128     # with a Zone, most entries stay where they are
    SAMPLING_AFTER_STEPS = 16
    SAMPLED_BUCKETS = 4
    CACHE_LINE_BYTES = 64
    RUN_ENTRIES_MAX = 16            # adjacent ones, moved in one visit
    GUESS_BYTES = 256               # a longer key name ends such a run
    BLOCK_BYTES_MAX = 32 << 10      # larger blocks stay in place
    DICT_BYTES_MAX = 64 << 10       # a step may visit 16 of them
    ZONE_BYTES_MAX = 128 << 10      # of a block that is moved out of a Zone
    GAP_FRACTION_MIN = 16           # so do those that are this many times larger than the gap
    GAP_WASTE_MAX = 8 << 10         # HeapSweep returns the rest of a larger gap
    PREV_INUSE = 1                  # a flag in the size field of glibc's chunk header


cdef inline size_t compact_value_bytes(const Entry *entry) noexcept nogil:
    """The size of a collection that is a single allocation; 0 for any other value."""
    if entry_encoding(entry) in (ENCODING_LISTPACK, ENCODING_LISTPACK_EX):
        return (<const Listpack *>entry_pointer(entry)).bytes
    if entry_encoding(entry) == ENCODING_INTSET:
        return intset_bytes(<const Intset *>entry_pointer(entry))
    return 0


cdef inline bint is_small_dict(const Entry *entry) noexcept nogil:
    if entry_type(entry) not in (TYPE_HASH, TYPE_SET) or entry_encoding(entry) != ENCODING_HT:
        return False
    cdef const Dict *value = <const Dict *>entry_pointer(entry)
    return value.bytes <= DICT_BYTES_MAX and value.buckets <= SEGMENT_BUCKETS


cdef void *move_part(void *defrag, Pool *pool, void *block, size_t size) noexcept:
    if not (<DefragPass>defrag)._should_move(block, size):
        return block
    return (<DefragPass>defrag)._move(pool, block, size)


@cython.final
cdef class DefragPass:
    """One incremental pass over a keyspace. Commands may run between steps.

    Keys in a table that is resized meanwhile may be missed. `force` moves blocks whether or not
    they follow a gap, for tests.
    """

    cdef Keyspace keyspace
    cdef bint force
    cdef Zone zone                  # or None
    cdef size_t steps_since_collection
    cdef uintptr_t heap_start
    cdef uint32_t database          # physical; with the next three, where the pass continues
    cdef uint32_t slot
    cdef size_t bucket
    cdef uint32_t zset_step
    cdef readonly uint64_t moved    # blocks
    cdef readonly uint64_t pinned   # keys whose value could not move at the time
    cdef readonly uint64_t wasted   # resident bytes in the gaps that were found

    def __cinit__(self, Keyspace keyspace not None, bint force=False, Zone zone=None):
        self.keyspace = keyspace
        self.force = force
        self.zone = zone
        self.heap_start = heap_start()

    def step(self) -> bool:
        """Visit a few keys. Returns False when the pass is complete."""
        cdef Store *store = self.keyspace.store
        if self.database == store.database_count:
            return False
        cdef Database *database = store.databases[self.database]
        if database != NULL and self.slot < SLOTS:
            self.slot = fenwick_next(database.keys_tree, self.slot)
        if database == NULL or self.slot == SLOTS:
            self.database += 1
            self.slot = self.bucket = self.zset_step = 0
        else:
            self._visit_slot(database)
        return True

    cdef void _visit_slot(self, Database *database) noexcept:
        if self.bucket == 0 and self.zset_step == 0:
            self._visit_table(&database.pool, &database.keys[self.slot])
            if database.expiring != NULL:
                self._visit_table(&database.pool, &database.expiring[self.slot])
        cdef Table *table = database.keys[self.slot]
        cdef uint64_t *buckets = table_buckets(table)
        cdef size_t count = STEP_BUCKETS_MAX if self.zone is None else ZONE_STEP_BUCKETS_MAX
        cdef size_t i, end = min(self.bucket + count, <size_t>table.mask + 1)
        if self.zone is None:
            for i in range(self.bucket, end):
                if buckets[i]:
                    prefetch(<size_t *>bucket_entry(buckets[i]) - 1)
            for i in range(self.bucket, end):
                if buckets[i]:
                    self._visit_value(database, bucket_entry(buckets[i]))
                    if self._visit_zset(database, bucket_entry(buckets[i])):
                        end = i
                        break
                    self._visit_entry(database, bucket_entry(buckets[i]))
        else:
            end = self._leave_zone(database, buckets, end)
        self.bucket = end
        if end > table.mask:
            self.slot += 1
            self.bucket = 0

    cdef size_t _leave_zone(self, Database *database, const uint64_t *buckets, size_t end) noexcept:
        """Move the keys of the next buckets out of the Zone. Return the first bucket left."""
        cdef size_t[ZONE_STEP_BUCKETS_MAX] found
        cdef size_t i, count = 0, read_end = end
        cdef uintptr_t start = self.zone.start, length = self.zone.length
        cdef uint64_t bytes_max = self.zone.pool_total + ZONE_BYTES_MAX
        cdef Entry *entry
        # Reading an entry is a cache miss. Outside a Zone, only a collection is worth one, so the
        # entries there are merely sampled until one is found.
        if self.steps_since_collection > SAMPLING_AFTER_STEPS:
            read_end = self.bucket + SAMPLED_BUCKETS
        self.steps_since_collection += 1
        for i in range(self.bucket, end):   # without branches, which would be unpredictable
            found[count] = i
            count += (buckets[i] != 0) & (
                (i < read_end) | (<uintptr_t>bucket_entry(buckets[i]) - start < length))
        for i in range(count):
            entry = bucket_entry(buckets[found[i]])
            prefetch(entry)
            if <uintptr_t>entry - start < length:   # a small entry, and malloc's next header
                prefetch(<char *>entry + CACHE_LINE_BYTES)
                prefetch(<char *>entry + 2 * CACHE_LINE_BYTES)
        for i in range(count):
            entry = bucket_entry(buckets[found[i]])
            if entry_type(entry) != TYPE_STRING:
                self.steps_since_collection = 0
                self._visit_value(database, entry)
            self._visit_entry(database, entry)
            if self.zone.pool_total > bytes_max:
                return found[i] + 1
        return end

    cdef void _visit_table(self, Pool *pool, Table **table) noexcept:
        if table[0] == NULL:
            return
        cdef size_t size = table_bytes(<size_t>table[0].mask + 1)
        if self._should_move(table[0], size):
            table[0] = <Table *>self._move(pool, table[0], size)

    cdef void _visit_value(self, Database *database, Entry *entry) noexcept:
        # Snapshots, slot migrations and undo logs refer to values by address.
        if self.keyspace.store.listening & LISTEN_BEFORE:
            self.pinned += 1
            return
        if self.zone is not None and not self.zone.contains(entry_pointer(entry)):
            return
        cdef size_t size = compact_value_bytes(entry)
        cdef void *value = entry_pointer(entry) if size else NULL
        cdef Key key
        if size and self._should_move(value, size) and self._find_movable(database, entry, &key):
            entry_set_pointer(entry, entry_encoding(entry), self._move(&database.pool, value, size))
        elif self.zone is None and is_small_dict(entry) and self._find_movable(
                database, entry, &key):
            entry_set_pointer(entry, ENCODING_HT, dict_relocate(
                &database.pool, <Dict *>entry_pointer(entry), 0, SEGMENT_BUCKETS, move_part,
                <void *>self))

    cdef bint _visit_zset(self, Database *database, Entry *entry) noexcept:
        """Move the next parts of a large sorted set. Return whether more remain."""
        cdef uint32_t step = self.zset_step
        cdef Zset *zset
        cdef Key key
        self.zset_step = 0
        if (entry_type(entry) == TYPE_ZSET and entry_encoding(entry) == ENCODING_SKIPLIST
                and not self.keyspace.store.listening & LISTEN_BEFORE
                and self._find_movable(database, entry, &key)):
            zset = <Zset *>entry_pointer(entry)
            self.zset_step = zset_relocate(&database.pool, &zset, step, move_part, <void *>self)
            entry_set_pointer(entry, ENCODING_SKIPLIST, zset)
        return self.zset_step != 0

    cdef void _visit_entry(self, Database *database, Entry *entry) noexcept:
        """Move an entry and those right behind it: the more of them, the larger the gap is."""
        if not self._should_move(entry, entry_bytes(entry)):
            return
        cdef char *end = <char *>entry + min(self._gap_before(entry), <size_t>GAP_WASTE_MAX)
        cdef uint64_t *bucket
        cdef uint64_t old
        cdef Entry *copy
        cdef char *following
        cdef Key key
        for _ in range(<int>RUN_ENTRIES_MAX):
            bucket = self._find_movable(database, entry, &key)
            if bucket == NULL:
                return
            following = <char *>entry + malloc_usable_size(entry) + sizeof(size_t)
            copy = <Entry *>self._move(&database.pool, entry, entry_bytes(entry))
            old, bucket[0] = bucket[0], bucket_of(copy, key.hash)
            if copy.key_flags & FLAG_EXPIRES:
                table_find_bits(database.expiring[key.slot], key.hash, old)[0] = bucket[0]
            if following >= end or self.zone is not None:
                return
            entry = self._entry_at(following)
            if entry == NULL or entry_bytes(entry) > BLOCK_BYTES_MAX:
                return

    cdef Entry *_entry_at(self, const char *address) noexcept:
        """The entry at a heap address, or NULL if the bytes there are anything else.

        They are read as an entry only to guess a key. The table decides.
        """
        cdef char guess[GUESS_BYTES]    # a copy, because another thread may own the original
        cdef const Entry *header = <const Entry *>guess
        cdef Key key
        if address + <size_t>GUESS_BYTES > <char *>sbrk(0):
            return NULL
        memcpy(guess, address, GUESS_BYTES)
        key.data = entry_key(header, &key.length)
        if key.length > <size_t>(guess + <size_t>GUESS_BYTES - key.data):
            return NULL
        store_key_of(self.keyspace.store, header, self.database, &key)
        cdef Entry *entry = store_find(self.keyspace.store, &key)
        return entry if <const char *>entry == address else NULL

    cdef uint64_t *_find_movable(self, Database *database, const Entry *entry, Key *key) noexcept:
        """Fill in an entry's key and return its bucket; NULL if it is locked or in migration."""
        cdef Store *store = self.keyspace.store
        store_key_of(store, entry, self.database, key)
        if is_hidden(database.keys_tree, key.slot) or (
                store.locked != NULL and store.locked(store.locks, key.hash, key.slot)):
            return NULL
        return table_find_bits(database.keys[key.slot], key.hash, bucket_of(entry, key.hash))

    cdef bint _should_move(self, const void *block, size_t size) noexcept:
        if self.zone is not None:
            return size <= ZONE_BYTES_MAX and self.zone.contains(block)
        if size > BLOCK_BYTES_MAX:
            return False
        cdef size_t gap = self._gap_before(block)
        if gap <= size // GAP_FRACTION_MIN:
            return self.force
        self.wasted += min(gap, <size_t>GAP_WASTE_MAX)
        return True

    cdef size_t _gap_before(self, const void *block) noexcept:
        """The size of the free chunk before a block, from glibc's boundary tag.

        Only a hint: a race with the reaper, or another allocator, costs at most a needless move.
        """
        cdef const size_t *header = <const size_t *>block - 2
        if not self.heap_start <= <uintptr_t>header < <uintptr_t>sbrk(0):
            return 0
        return 0 if header[1] & PREV_INUSE else header[0]

    cdef void *_move(self, Pool *pool, void *block, size_t size) noexcept:
        self.moved += 1
        if self.zone is not None:
            return self.zone.move(pool, block, size)
        # malloc would return the block vacated last, from its thread cache. A realloc that has to
        # grow bypasses the cache, so the smallest blocks are grown and then cut back.
        cdef void *copy = pool_alloc(pool, 1)
        if size <= malloc_usable_size(copy):
            copy = pool_resize(pool, copy, 2 * malloc_usable_size(copy))
        copy = pool_resize(pool, copy, size)
        memcpy(copy, block, size)
        pool_free(pool, block)
        return copy
