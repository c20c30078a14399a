"""Watched keys; the contract is in watches.pxd."""

cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, strtoull

from protocol.slots cimport key_slot
from shards.keyspace.entry cimport FLAG_EXPIRES, TYPE_HASH, entry_expire_ms, entry_type
from shards.keyspace.keyspace cimport (
    Entry, Keyspace, Store, store_find, store_hash, store_is_expired,
)
from shards.execution.state.tracking cimport note_watcher
from shards.execution.undo.undo cimport deferred_for, is_tentative
from shards.keyspace.store cimport LISTEN_CHANGED, Key
from shards.lane.effects cimport effects_attach, effects_detach, logical_database
from shards.lane.events cimport EVENT_EXPIRED, Event, event_signals
from shards.types.field_ttls cimport count_due, earliest_deadline
from shards.types.hash cimport Hash
from shards.views.hash_entry cimport hash_load

cdef enum:
    COUNT_MAX = 0xFFFF          # of a place in the filter; from there on it is never counted down

cdef int64_t AFTER_ALL_DEADLINES_MS = 1LL << 52


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    if (<Watches>owner).filter[key.hash & (FILTER_SIZE - 1)] and event_signals(event):
        touch(owner, store, key, event == EVENT_EXPIRED)


cdef void touch(void *owner, Store *store, const Key *key, bint by_expiry) noexcept with gil:
    """A key has changed, or was removed since it had expired."""
    cdef Watches watches = <Watches>owner
    cdef Watched watched
    name = logical_database(store, key.database), key.data[:key.length]
    for watched in list(watches.by_key.get(name, ())):
        if watched.expired and by_expiry:
            set_expired(store, watched, False)
        else:
            watches.make_dirty(watched)


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept with gil:
    cdef Watches watches = <Watches>owner
    cdef int logical = logical_database(store, database)
    cdef Watched watched
    for watched in watches.in_databases(logical, logical):
        if watches.state(logical, watched.key) == ABSENT:
            continue
        if watched.expired:
            set_expired(store, watched, False)     # gone by now
        else:
            watches.make_dirty(watched)


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept with gil:
    cdef Watches watches = <Watches>owner
    cdef Watched watched
    cdef int before, now
    for watched in watches.in_databases(first, second):
        # The databases have changed places already.
        now = watches.state(watched.database, watched.key)
        before = watches.state(<int>second if watched.database == <int>first else <int>first, watched.key)
        if before == ABSENT and now == ABSENT:
            continue
        if watched.expired and now == ABSENT:
            set_expired(store, watched, False)
        elif watched.expired and now == EXPIRED:
            pass
        elif before == ABSENT and now == EXPIRED:
            set_expired(store, watched, True)
        else:
            watches.make_dirty(watched)


cdef enum:                      # of a key, as far as it matters here
    ABSENT = 0
    PRESENT = 1
    EXPIRED = 2                 # and not removed


@cython.final
cdef class TentativeWatches:
    """What a transaction that may be rolled back has done to watched keys."""

    cdef dict touched           # Watched -> its Watches
    cdef dict expired           # Watched -> its `expired` before the transaction

    def __cinit__(self):
        self.touched = {}
        self.expired = {}

    def commit(self):
        cdef Watched watched
        cdef Watches watches
        for watched, watches in self.touched.items():
            if watched.watcher.keys:    # neither dirty nor unwatched in the meantime
                watches.make_dirty(watched)

    def rollback(self):
        cdef Watched watched
        for watched, expired in self.expired.items():
            watched.expired = expired


cdef int set_expired(Store *store, Watched watched, bint expired) except -1:
    cdef TentativeWatches tentative
    if is_tentative(store):
        tentative = deferred_for(store, TentativeWatches)
        tentative.expired.setdefault(watched, watched.expired)
    watched.expired = expired
    return 0


cdef int64_t field_deadline(Store *store, const Key *key, Entry *entry, int64_t since_ms) noexcept:
    """The earliest deadline of a hash's fields that were alive at this time, or INT64_MAX."""
    cdef Hash hash
    if entry == NULL or entry_type(entry) != TYPE_HASH:
        return INT64_MAX
    hash_load(store, key, entry, &hash)
    cdef int64_t low = earliest_deadline(hash.encoding, hash.value) or INT64_MAX
    if low >= since_ms:
        return low
    cdef uint64_t expired = count_due(hash.encoding, hash.value, since_ms)
    cdef int64_t middle, high = AFTER_ALL_DEADLINES_MS
    while low < high:
        middle = (low + high) // 2
        if count_due(hash.encoding, hash.value, middle + 1) > expired:
            high = middle
        else:
            low = middle + 1
    return INT64_MAX if low == AFTER_ALL_DEADLINES_MS else low


cdef Watched new_watched(Keyspace keyspace, int database, bytes name):
    cdef Store *store = keyspace.store
    cdef Key key = keyspace.key(name, database)
    cdef Entry *entry = store_find(store, &key)
    cdef Watched watched
    if field_deadline(store, &key, entry, 0) < store.now_ms:
        watched = PartlyExpired.__new__(PartlyExpired)
        (<PartlyExpired>watched).since_ms = store.now_ms
    else:
        watched = Watched.__new__(Watched)
    watched.database = database
    watched.key = name
    watched.expired = entry != NULL and store_is_expired(store, entry)
    return watched


cdef int64_t watches_hold_until(Watches watches, uint64_t client_id) except -1:
    cdef Watcher watcher = watches.watchers.get(client_id)
    cdef Store *store = watches.keyspace.store
    cdef int64_t since_ms, until_ms = INT64_MAX
    cdef Watched watched
    cdef Entry *entry
    cdef Key key
    if watcher is None or watcher.dirty:
        return 0
    for watched in watcher.keys.values():
        key = watches.keyspace.key(watched.key, watched.database)
        entry = store_find(store, &key)
        if watched.expired or entry == NULL:
            continue
        if entry.key_flags & FLAG_EXPIRES:
            if store_is_expired(store, entry):
                return 0
            until_ms = min(until_ms, entry_expire_ms(entry))
        since_ms = (<PartlyExpired>watched).since_ms if type(watched) is PartlyExpired else 0
        until_ms = min(until_ms, field_deadline(store, &key, entry, since_ms))
    return until_ms if until_ms >= store.now_ms else 0


@cython.freelist(128)
cdef class Watched:
    pass


@cython.final
@cython.internal
cdef class PartlyExpired(Watched):
    """A hash that already had expired fields when it was watched."""

    cdef int64_t since_ms


@cython.final
@cython.freelist(64)
cdef class Watcher:
    def __cinit__(self):
        self.keys = {}


@cython.final
@cython.no_gc_clear
cdef class Watches:
    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.watchers = {}
        self.by_key = {}
        self.link = LINK_PORT
        self.consumer.owner = <void *>self
        self.consumer.wants = LISTEN_CHANGED
        self.consumer.changed = on_changed
        self.consumer.emptied = on_emptied
        self.consumer.swapped = on_swapped
        self.filter = <uint16_t *>calloc(FILTER_SIZE, sizeof(uint16_t))
        if self.filter == NULL:
            raise MemoryError

    def __dealloc__(self):
        if self.attached and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)
        free(self.filter)

    def watch_all(self, int database, list args not None):
        """See SHARDIS.WATCH."""
        cdef uint64_t client_id = strtoull(args[1], NULL, 10)
        for key in args[2:]:
            self.watch(client_id, database, key)

    cpdef watch(self, uint64_t client_id, int database, bytes key):
        """Let a client know whether a key changes from now on. O(1)"""
        cdef Watcher watcher = self.watchers.get(client_id)
        cdef Watched watched
        cdef uint16_t *count
        if watcher is None:
            watcher = self.watchers[client_id] = Watcher.__new__(Watcher)
            watcher.id = client_id
            watcher.link = self.link
        name = database, key
        if watcher.dirty or name in watcher.keys:
            return
        watched = new_watched(self.keyspace, database, key)
        watched.watcher = watcher
        watcher.keys[name] = watched
        (<set>self.by_key.setdefault(name, set())).add(watched)
        count = watched.count = self.place(key)
        if count[0] < COUNT_MAX:
            count[0] += 1
        if not self.attached:
            effects_attach(self.keyspace.store, &self.consumer)
            self.attached = True

    cpdef bint unchanged(self, uint64_t client_id) except -1:
        """Whether no key that a client watches has changed. O(keys)"""
        return watches_hold_until(self, client_id) != 0

    def hold_until(self, uint64_t client_id):
        """See SHARDIS.UNCHANGED."""
        return watches_hold_until(self, client_id)

    cpdef int unwatch(self, uint64_t client_id) except -1:
        """Forget what a client watches. O(keys)"""
        cdef Watcher watcher = self.watchers.pop(client_id, None)
        if watcher is not None:
            self.forget(watcher)
        return 0

    def leave_slots(self, bytes slots not None, *, bint handed_over=False):
        """These slots (a byte for each) have another shard: a key there counts as changed. O(keys)

        handed_over: the workers' clients watch their keys in the new shard as well.
        """
        cdef Watched watched
        for watched in self._in_slots(slots):
            if not handed_over or watched.watcher.link == LINK_PORT:
                self.make_dirty(watched)

    def take_slots(self, bytes slots not None):
        """These slots have arrived. Their keys were watched before they had their values. O(keys)"""
        cdef Watched watched
        for watched in self._in_slots(slots):
            watched.expired = False

    def _in_slots(self, bytes slots):
        return [
            watched for (_, key), found in self.by_key.items() if slots[key_slot(key, len(key))]
            for watched in found
        ]

    def forget_link(self, uint32_t link):
        """A worker has gone, and its clients with it. O(clients that watch)"""
        for client_id in [
            client_id for client_id, watcher in self.watchers.items() if (<Watcher>watcher).link == link
        ]:
            self.unwatch(client_id)

    cdef list keys_of(self, uint64_t client_id):
        """What a client watches, by name."""
        cdef Watcher watcher = self.watchers.get(client_id)
        return [] if watcher is None else [key for _, key in watcher.keys]

    # What the effects tell

    cdef int make_dirty(self, Watched watched) except -1:
        cdef Watcher watcher = watched.watcher
        cdef TentativeWatches tentative
        if is_tentative(self.keyspace.store):
            tentative = deferred_for(self.keyspace.store, TentativeWatches)
            tentative.touched[watched] = self
            return 0
        if not watcher.dirty and self.tracking is not None:
            note_watcher(&self.tracking.table, watcher.link, watcher.id)
        watcher.dirty = True
        return self.forget(watcher)

    cdef int forget(self, Watcher watcher) except -1:
        cdef Watched watched
        cdef uint16_t *count
        cdef set others
        for name, watched in watcher.keys.items():
            others = self.by_key.pop(name)
            if len(others) > 1:
                others.discard(watched)
                self.by_key[name] = others
            count = watched.count
            if count[0] < COUNT_MAX:
                count[0] -= 1
        watcher.keys.clear()
        if self.attached and not self.by_key:
            effects_detach(self.keyspace.store, &self.consumer)
            self.attached = False
        return 0

    cdef list in_databases(self, int first, int second):
        return [
            watched for (database, _), found in self.by_key.items() if database in (first, second)
            for watched in found
        ]

    cdef uint16_t *place(self, bytes key) noexcept:
        return &self.filter[store_hash(self.keyspace.store, key, len(key)) & (FILTER_SIZE - 1)]

    cdef int state(self, int database, bytes key) except -1:
        cdef Key native = self.keyspace.key(key, database)
        cdef Entry *entry = store_find(self.keyspace.store, &native)
        if entry == NULL:
            return ABSENT
        return EXPIRED if store_is_expired(self.keyspace.store, entry) else PRESENT

    @property
    def figures(self):
        return len(self.watchers), len(self.by_key)

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(all)"""
        cdef Watcher watcher
        cdef Watched watched
        cdef dict places = {}
        cdef size_t i
        listed = {watched for found in self.by_key.values() for watched in found}
        for watcher in self.watchers.values():
            assert not (watcher.dirty and watcher.keys)
            for (database, key), watched in watcher.keys.items():
                assert watched.watcher is watcher
                assert (watched.database, watched.key) == (database, key)
                assert watched in self.by_key[database, key]
                listed.remove(watched)
                at = self.place(key) - self.filter
                places[at] = places.get(at, 0) + 1
        assert not listed and all(self.by_key.values())
        assert self.attached == bool(self.by_key)
        for i in places:
            assert self.filter[i] in (places[i], COUNT_MAX)
        for i in range(<size_t>FILTER_SIZE):
            assert self.filter[i] in (0, COUNT_MAX) or i in places
