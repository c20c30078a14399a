"""Tracked keys and their invalidation; the contract is in tracking.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free, realloc
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    INVALID_ALL, INVALID_BROADCAST, INVALID_KEY, INVALID_WATCH, InvalidationEntry,
)
from protocol.native cimport out_of_memory, unlikely
from protocol.slots cimport key_slot
from shards.execution.state.blocking cimport LINK_PORT
from shards.execution.undo.undo cimport deferred_for, is_tentative
from shards.keyspace.keyspace cimport Keyspace, store_hash
from shards.keyspace.store cimport FREE_LATER_EFFORT, LISTEN_CHANGED, Key, Store, store_random
from shards.lane.effects cimport effects_attach, effects_detach
from shards.lane.events cimport (
    EVENT_EVICTED, EVENT_EXPIRED, EVENT_HEXPIRED, EVENT_NEW, Event, event_signals,
)
from shards.memory.allocation cimport pool_discharge
from shards.types.dict cimport (
    DICT_HASH, DictItem, DictIterator, dict_check, dict_find, dict_footprint, dict_free, dict_hash,
    dict_new, dict_next, dict_random, dict_remove, dict_scan, dict_set,
)
from shards.types.kinds cimport ENCODING_HT, TYPE_HASH

cdef enum:
    LINK_BITS = 16              # the low ones of a tracker
    SWEPT_AT_ONCE = 512         # buckets, of about ten keys each


cdef inline size_t tracker_count(const DictItem *item) noexcept nogil:
    return item.value_length // sizeof(uint64_t)


cdef inline uint64_t tracker_at(const DictItem *item, size_t i) noexcept nogil:
    cdef uint64_t tracker
    memcpy(&tracker, item.value + i * sizeof(tracker), sizeof(tracker))
    return tracker


cdef void remember(TrackingTable *table, uint64_t hash, const char *key, size_t n,
                   uint64_t tracker) noexcept nogil:
    cdef DictItem item
    cdef size_t middle, low = 0, high
    if unlikely(is_tentative(table.store)) and defer_read(table, key, n, tracker):
        return
    if not dict_find(table.keys, hash, key, n, &item):
        item.value, item.value_length = <char *>&tracker, 0
    high = tracker_count(&item)
    while low < high:
        middle = (low + high) // 2
        if tracker_at(&item, middle) == tracker:
            return
        if tracker_at(&item, middle) < tracker:
            low = middle + 1
        else:
            high = middle
    cdef size_t offset = low * sizeof(tracker)
    table.scratch.used = 0
    buffer_append(&table.scratch, item.value, offset)
    buffer_append(&table.scratch, &tracker, sizeof(tracker))
    buffer_append(&table.scratch, item.value + offset, item.value_length - offset)
    dict_set(&table.pool, table.keys, hash, key, n, table.scratch.data, table.scratch.used)
    table.items += 1


cdef void free_keys(TrackingTable *table) noexcept:
    """A large table is freed in the background."""
    cdef Store *store = table.store
    if store.hooks.free_value != NULL and table.keys.count > FREE_LATER_EFFORT:
        pool_discharge(&table.pool, dict_footprint(table.keys))
        store.hooks.free_value(
            store.hooks.reaper, &store.types[<int>TYPE_HASH], ENCODING_HT, table.keys)
    else:
        dict_free(&table.pool, table.keys)


cdef void clear_keys(TrackingTable *table) noexcept:
    free_keys(table)
    table.keys = dict_new(&table.pool, &table.store.key_rules, DICT_HASH)
    table.items = 0


# Invalidations

cdef inline Told *told_of(TrackingTable *table, uint16_t link) noexcept nogil:
    return &table.port if link == <uint16_t>LINK_PORT else &table.told[link]


cdef void free_told(Told *told) noexcept nogil:
    buffer_free(&told.now)
    buffer_free(&told.later)
    memset(told, 0, sizeof(Told))


cdef size_t add_entry(Buffer *entries, uint8_t kind, uint64_t by, const char *key,
                      size_t n) noexcept nogil:
    """Returns the entry's offset."""
    cdef InvalidationEntry entry
    memset(&entry, 0, sizeof(entry))
    entry.kind = kind
    entry.changed_by = by
    entry.length = <uint32_t>n
    buffer_append(entries, &entry, sizeof(entry))
    buffer_append(entries, key, n)
    return entries.used - n - sizeof(entry)


cdef void add_client(Buffer *entries, size_t entry_at, uint64_t id) noexcept nogil:
    (<InvalidationEntry *>(entries.data + entry_at)).clients += 1
    buffer_append(entries, &id, sizeof(id))


cdef void note_all(Told *told, uint64_t by, uint64_t transaction) noexcept nogil:
    cdef size_t at = add_entry(&told.now, INVALID_ALL, by, NULL, 0)
    (<InvalidationEntry *>(told.now.data + at)).transaction = transaction


cdef void note_watcher(TrackingTable *table, uint32_t link, uint64_t id) noexcept nogil:
    cdef Buffer *now = &told_of(table, link).now
    add_client(now, add_entry(now, INVALID_WATCH, 0, NULL, 0), id)
    table.due = True


cdef void tell_readers(TrackingTable *table, uint64_t hash, const char *key, size_t n,
                       uint64_t by) noexcept nogil:
    """Invalidate a key for all clients that have read it, and forget it. O(these)"""
    cdef DictItem item
    cdef Told *told
    cdef size_t i
    if not dict_find(table.keys, hash, key, n, &item):
        return
    table.changes += 1
    for i in range(tracker_count(&item)):
        told = told_of(table, <uint16_t>tracker_at(&item, i))
        if told.change != table.changes:
            told.change = table.changes
            told.entry_at = add_entry(&told.now, INVALID_KEY, by, key, n)
        add_client(&told.now, told.entry_at, tracker_at(&item, i) >> LINK_BITS)
    table.due = True
    table.items -= tracker_count(&item)
    dict_remove(&table.pool, table.keys, hash, key, n)


cdef void broadcast(TrackingTable *table, const char *key, size_t n, uint64_t by) noexcept with gil:
    """Invalidate a key once for each process with a matching prefix. O(prefixes)"""
    cdef bytes prefix
    for link, prefixes in (<dict>table.prefixes).items():
        for prefix in <list>prefixes:
            if <size_t>len(prefix) <= n and memcmp(<const char *>prefix, key, len(prefix)) == 0:
                add_entry(&told_of(table, <uint32_t>link).later, INVALID_BROADCAST, by, key, n)
                table.later = True
                break


cdef void invalidate(TrackingTable *table, uint64_t hash, const char *key, size_t n, Event event,
                     uint64_t client) noexcept nogil:
    if event == EVENT_HEXPIRED:
        client = 0              # NOLOOP does not apply: no client made this change
    tell_readers(table, hash, key, n, client)
    if table.prefixes != NULL:  # nor does it for a broadcast of a key that went by itself
        broadcast(table, key, n, 0 if event == EVENT_EXPIRED or event == EVENT_EVICTED else client)


cdef int invalidate_all(TrackingTable *table, uint64_t by, uint64_t transaction) except -1:
    cdef Told *told
    clear_keys(table)
    for link in [*range(table.told_size), <uint16_t>LINK_PORT]:
        told = told_of(table, link)
        if told.listens:
            note_all(told, by, transaction)
            table.due = True
    return 0


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef TrackingTable *table = <TrackingTable *>owner
    # EVENT_NEW precedes the event that created the key, which is when Redis invalidates it.
    if not event_signals(event) or event == EVENT_NEW:
        return
    if unlikely(is_tentative(store)):
        defer_change(table, key, event)
    else:
        invalidate(table, key.hash, key.data, key.length, event, table.current)


@cython.final
cdef class TentativeTracking:
    """The changes of a transaction that may be rolled back, and its later reads of those keys."""

    cdef TrackingTable *table
    cdef list steps             # (key, event, client ID, 0) or (key, 0, 0, tracker)
    cdef set changed
    cdef bint has_flushed       # a step without a key: (None, 0, client ID, transaction ID)

    def __cinit__(self):
        self.steps = []
        self.changed = set()

    def commit(self):
        cdef bytes key
        for key, event, client, tracker in self.steps:
            if key is None:
                invalidate_all(self.table, client, tracker)
                continue
            hash = store_hash(self.table.store, key, len(key))
            if tracker:
                remember(self.table, hash, key, len(key), tracker)
            else:
                invalidate(self.table, hash, key, len(key), <Event><int>event, client)
        self.steps.clear()

    def rollback(self):
        pass


cdef void defer_change(TrackingTable *table, const Key *key, Event event) noexcept with gil:
    cdef TentativeTracking tentative = deferred_for(table.store, TentativeTracking)
    cdef bytes name = key.data[:key.length]
    tentative.table = table
    tentative.changed.add(name)
    tentative.steps.append((name, <int>event, table.current, 0))


cdef bint defer_read(TrackingTable *table, const char *key, size_t n,
                     uint64_t tracker) noexcept with gil:
    """A read that follows a deferred change must not be invalidated by it. True: deferred too."""
    cdef TentativeTracking tentative = deferred_for(table.store, TentativeTracking)
    if not tentative.has_flushed and key[:n] not in tentative.changed:
        return False
    tentative.steps.append((key[:n], 0, 0, tracker))
    return True


cdef void collect_name(void *names, const DictItem *item) noexcept with gil:
    (<list>names).append(item.data[:item.length])


cdef int drop_gone(Tracking tracking, bytes key) except -1:
    """Remove the clients that have disconnected from a key's readers. O(readers)"""
    cdef TrackingTable *table = &tracking.table
    cdef Buffer *kept = &table.scratch
    cdef uint64_t hash = dict_hash(table.keys, key, len(key))
    cdef DictItem item
    cdef size_t i
    dict_find(table.keys, hash, key, len(key), &item)
    kept.used = 0
    for i in range(tracker_count(&item)):
        if tracker_at(&item, i) >> LINK_BITS in tracking.clients:
            buffer_append(kept, item.value + i * sizeof(uint64_t), sizeof(uint64_t))
    table.items -= (item.value_length - kept.used) // sizeof(uint64_t)
    if kept.used == 0:
        dict_remove(&table.pool, table.keys, hash, key, len(key))
    elif kept.used < item.value_length:
        dict_set(&table.pool, table.keys, hash, key, len(key), kept.data, kept.used)
    return 0


cdef int set_attached(Tracking tracking, bint attached) except -1:
    if attached != tracking.attached:
        tracking.attached = attached
        if attached:
            effects_attach(tracking.table.store, &tracking.consumer)
        else:
            effects_detach(tracking.table.store, &tracking.consumer)
        if tracking.on_attached is not None:
            tracking.on_attached(attached)
    return 0


@cython.final
@cython.no_gc_clear
cdef class Tracking:
    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.table.store = keyspace.store
        self.table.pool.total = &self.table.bytes
        self.table.keys = dict_new(&self.table.pool, &keyspace.store.key_rules, DICT_HASH)
        self.clients = {}
        self.prefixes = {}
        self.consumer.owner = &self.table
        self.consumer.wants = LISTEN_CHANGED
        self.consumer.changed = on_changed

    def __dealloc__(self):
        cdef Told *told
        if self.attached and self.table.store.hooks.effects != NULL:
            effects_detach(self.table.store, &self.consumer)
        if self.table.keys != NULL:
            free_keys(&self.table)
        buffer_free(&self.table.scratch)
        for told in self.table.told[:self.table.told_size]:
            free_told(told)
        free(self.table.told)
        free_told(&self.table.port)

    def add_link(self, uint32_t link):
        """A worker has connected, maybe with the link number of a dead one."""
        if link == self.table.told_size:
            self.table.told = <Told *>realloc(self.table.told, (link + 1) * sizeof(Told))
            if self.table.told == NULL:
                out_of_memory((link + 1) * sizeof(Told))
            memset(&self.table.told[link], 0, sizeof(Told))
            self.table.told_size = link + 1

    def forget_link(self, uint32_t link):
        """A worker has gone, and its clients with it. O(clients)"""
        for id in [id for id, its_link in self.clients.items() if its_link == link]:
            self.forget(id)
        self.listen(link, False, [])
        free_told(&self.table.told[link])

    cdef uint64_t find(self, uint64_t id, uint32_t link) noexcept:
        self.clients[id] = link
        set_attached(self, True)
        return id << LINK_BITS | <uint16_t>link

    def forget(self, id):
        """A client has disconnected. O(1)"""
        if self.clients.pop(id, None) is not None:
            self.unswept = 2 if self.cursor else 1

    def listen(self, uint32_t link, bint on, prefixes):
        """Set whether a process has tracking clients, and the prefixes of their broadcasts."""
        told_of(&self.table, link).listens = on
        self.prefixes.pop(link, None)
        if prefixes:
            self.prefixes[link] = list(prefixes)
            set_attached(self, True)
        self.table.prefixes = <void *>self.prefixes if self.prefixes else NULL

    def sweep(self):
        """Drop some disconnected clients, and detach if nobody tracks. Due while `attached`."""
        cdef list names = []
        self.limit(LIMITED_AT_ONCE * 10)
        if not self.clients:
            self.cursor = self.unswept = 0
            clear_keys(&self.table)
            set_attached(self, bool(self.prefixes))
        for _ in range(<int>SWEPT_AT_ONCE if self.unswept else 0):
            self.cursor = dict_scan(self.table.keys, self.cursor, collect_name, <void *>names)
            if self.cursor == 0:
                self.unswept -= 1
                break
        for key in set(names):
            drop_gone(self, key)

    cdef int limit(self, uint32_t count) except -1:
        """Invalidate up to so many random keys while there are more than `keys_max`."""
        cdef TrackingTable *table = &self.table
        cdef DictItem item
        while count and 0 < self.keys_max < table.keys.count:
            count -= 1
            dict_random(table.keys, store_random(table.store), &item)
            tell_readers(
                table, dict_hash(table.keys, item.data, item.length), item.data, item.length, 0)
        return 0

    def leave_slots(self, bytes slots not None):
        """Invalidate the keys of slots (a byte for each) that have moved elsewhere. O(keys)"""
        cdef DictIterator iterator = DictIterator(0, 0)
        cdef DictItem item
        cdef list leaving = []
        cdef bytes key
        while dict_next(self.table.keys, &iterator, &item):
            if slots[key_slot(item.data, item.length)]:
                leaving.append(item.data[:item.length])
        for key in leaving:
            tell_readers(&self.table, dict_hash(self.table.keys, key, len(key)), key, len(key), 0)

    def flushed(self, uint64_t transaction=0, bint has_time_limit=False):
        """A database was emptied, which invalidates everything once it is committed.

        Without script-time-limit, a cross-shard transaction is hardly ever rolled back. It reports
        at once, so that the invalidations of its later writes cannot overtake this one.
        """
        if not is_tentative(self.table.store):
            invalidate_all(&self.table, self.table.current, transaction)
            return
        cdef TentativeTracking tentative = deferred_for(self.table.store, TentativeTracking)
        tentative.table, tentative.has_flushed = &self.table, True
        tentative.steps.append((None, 0, self.table.current, transaction))
        if transaction and not has_time_limit:
            tentative.commit()

    @property
    def figures(self):
        """Keys, their readers, prefixes, bytes."""
        prefixes = set().union(*self.prefixes.values())
        return self.table.keys.count, self.table.items, len(prefixes), self.table.bytes

    def tracked(self):
        """{key: IDs of the clients that have read it}. O(all)"""
        cdef DictIterator iterator = DictIterator(0, 0)
        cdef DictItem item
        found = {}
        while dict_next(self.table.keys, &iterator, &item):
            found[item.data[:item.length]] = [
                tracker_at(&item, i) >> LINK_BITS for i in range(tracker_count(&item))]
        return found

    def check(self):
        """Raise AssertionError if an invariant is broken. O(all)"""
        dict_check(self.table.keys)
        readers = self.tracked().values()
        assert all([ids and len(set(ids)) == len(ids) for ids in readers])
        assert self.table.items == sum(map(len, readers))
        assert self.table.bytes == dict_footprint(self.table.keys)
        assert self.attached or not (self.clients or self.prefixes or readers)
