"""Watched keys; the contract is in watches.pxd."""

cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, strtoull
from libc.string cimport memcmp, memcpy

from protocol.buffer cimport Buffer, buffer_append
from protocol.native cimport out_of_memory, unlikely
from protocol.slots cimport key_slot
from shards.execution.state.blocking cimport LINK_PORT
from shards.execution.state.tracking cimport note_watcher
from shards.execution.undo.undo cimport deferred_for, is_tentative
from shards.keyspace.entry cimport FLAG_EXPIRES, TYPE_HASH, entry_expire_ms, entry_type
from shards.keyspace.keyspace cimport Entry, Keyspace, Store, store_find, store_is_expired
from shards.keyspace.store cimport LISTEN_CHANGED, Key
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.effects cimport effects_attach, effects_detach, logical_database
from shards.lane.events cimport EVENT_EXPIRED, Event, event_signals
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard, key_at
from shards.types.field_ttls cimport count_due, earliest_deadline
from shards.types.hash cimport Hash
from shards.views.hash_entry cimport hash_load

cdef enum:
    BUCKETS_MIN = 256

cdef enum KeyState:
    ABSENT
    PRESENT
    EXPIRED                     # but not deleted yet

cdef int64_t AFTER_ALL_DEADLINES_MS = 1LL << 52

cdef struct Watcher:            # a client
    Node node                   # its hash is the client ID
    uint64_t serial
    uint32_t link
    bint dirty
    Watch *first                # owned

cdef struct WatchedKey:         # one allocation, with the name behind it
    Node node
    uint32_t database           # logical
    size_t length
    Watch *first

cdef struct Watch:              # of one key by one client
    Watcher *watcher
    WatchedKey *key
    Watch *next_of_watcher
    Watch *next_of_key
    Watch **pointer             # to this watch, in its key's list
    int64_t since_ms            # if hash fields had already expired when it began; else 0
    bint expired                # the key had


cdef void *allocate(size_t n) noexcept nogil:
    cdef void *memory = malloc(n)
    if memory == NULL:
        out_of_memory(n)
    return memory


# Hash tables

cdef inline Node **bucket_of(const Chains *chains, uint64_t hash) noexcept nogil:
    return &chains.buckets[(hash * <uint64_t>0x9E3779B97F4A7C15 >> 32) & (chains.size - 1)]


cdef void resize(Chains *chains, size_t size) noexcept nogil:
    cdef Chains old = chains[0]
    cdef Node *node
    cdef Node *following
    chains.size = size
    chains.buckets = <Node **>calloc(size, sizeof(Node *))
    if chains.buckets == NULL:
        out_of_memory(size * sizeof(Node *))
    for node in old.buckets[:old.size]:
        while node != NULL:
            following = node.next
            node.next = bucket_of(chains, node.hash)[0]
            bucket_of(chains, node.hash)[0] = node
            node = following
    free(old.buckets)


cdef void insert(Chains *chains, Node *node, uint64_t hash) noexcept nogil:
    if unlikely(2 * chains.count >= chains.size):
        resize(chains, 2 * chains.size)
    node.hash = hash
    node.next = bucket_of(chains, hash)[0]
    bucket_of(chains, hash)[0] = node
    chains.count += 1


cdef void delete(Chains *chains, Node *node) noexcept nogil:
    cdef Node **at = bucket_of(chains, node.hash)
    while at[0] != node:
        at = &at[0].next
    at[0] = node.next
    free(node)
    chains.count -= 1
    if unlikely(chains.size > BUCKETS_MIN and 16 * chains.count < chains.size):
        resize(chains, chains.size // 2)


cdef list addresses_in(const Chains *chains):
    cdef list addresses = []
    cdef Node *node
    for node in chains.buckets[:chains.size if chains.count else 0]:
        while node != NULL:
            addresses.append(<size_t>node)
            node = node.next
    return addresses


cdef Watcher *find_watcher(Watches watches, uint64_t client_id) noexcept:
    cdef Node *node = bucket_of(&watches.watchers, client_id)[0]
    while node != NULL and node.hash != client_id:
        node = node.next
    return <Watcher *>node


cdef inline const char *name_of(const WatchedKey *watched) noexcept nogil:
    return <const char *>(watched + 1)


cdef WatchedKey *find_key(const Chains *keys, uint32_t database, const Key *key) noexcept nogil:
    cdef WatchedKey *watched = <WatchedKey *>bucket_of(keys, key.hash)[0]
    while watched != NULL and not (
        watched.node.hash == key.hash and watched.database == database
        and watched.length == key.length and memcmp(name_of(watched), key.data, key.length) == 0
    ):
        watched = <WatchedKey *>watched.node.next
    return watched


# The keyspace

cdef Key key_in(Store *store, const WatchedKey *watched, uint32_t database) noexcept:
    """The slot is not cached, since key groups can change."""
    cdef Key key
    key.data = name_of(watched)
    key.length = watched.length
    key.hash = watched.node.hash
    key.slot = key_slot(key.data, key.length)
    key.database = store.physical[database]
    return key


cdef KeyState state_in(Store *store, const WatchedKey *watched, uint32_t database) noexcept:
    cdef Key key = key_in(store, watched, database)
    cdef Entry *entry = store_find(store, &key)
    if entry == NULL:
        return ABSENT
    return EXPIRED if store_is_expired(store, entry) else PRESENT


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


# Watching

cdef bint is_watching(const Watcher *watcher, const WatchedKey *watched) noexcept:
    """O(the shorter of their two lists)"""
    cdef const Watch *own = watcher.first
    cdef const Watch *other = watched.first
    while own != NULL and other != NULL:
        if own.key == watched or other.watcher == watcher:
            return True
        own, other = own.next_of_watcher, other.next_of_key
    return False


cdef Watcher *open_watcher(Watches watches, uint64_t client_id) noexcept:
    cdef Watcher *watcher = find_watcher(watches, client_id)
    if watcher == NULL:
        watcher = <Watcher *>allocate(sizeof(Watcher))
        watches.serial += 1
        watcher.serial, watcher.link = watches.serial, watches.link
        watcher.dirty, watcher.first = False, NULL
        insert(&watches.watchers, &watcher.node, client_id)
    return watcher


cdef void add_watch(Watches watches, Watcher *watcher, uint32_t database, const Key *key) noexcept:
    cdef Store *store = watches.keyspace.store
    cdef WatchedKey *watched = find_key(&watches.keys, database, key)
    if watcher.dirty or (watched != NULL and is_watching(watcher, watched)):
        return
    if watched == NULL:
        if watches.keys.count == 0:
            effects_attach(store, &watches.consumer)
        watched = <WatchedKey *>allocate(sizeof(WatchedKey) + key.length)
        watched.database, watched.length, watched.first = database, key.length, NULL
        memcpy(watched + 1, key.data, key.length)
        insert(&watches.keys, &watched.node, key.hash)
    cdef Entry *entry = store_find(store, key)
    cdef Watch *watch = <Watch *>allocate(sizeof(Watch))
    watch.watcher, watch.key = watcher, watched
    watch.since_ms = store.now_ms if field_deadline(store, key, entry, 0) < store.now_ms else 0
    watch.expired = entry != NULL and store_is_expired(store, entry)
    watch.next_of_watcher = watcher.first
    watcher.first = watch
    watch.next_of_key = watched.first
    if watched.first != NULL:
        watched.first.pointer = &watch.next_of_key
    watch.pointer = &watched.first
    watched.first = watch


cdef void drop_watches(Watches watches, Watcher *watcher) noexcept:
    cdef Watch *watch
    while watcher.first != NULL:
        watch = watcher.first
        watcher.first = watch.next_of_watcher
        watch.pointer[0] = watch.next_of_key
        if watch.next_of_key != NULL:
            watch.next_of_key.pointer = watch.pointer
        if watch.key.first == NULL:
            delete(&watches.keys, &watch.key.node)
            if watches.keys.count == 0 and watches.keyspace.store.hooks.effects != NULL:
                effects_detach(watches.keyspace.store, &watches.consumer)
        free(watch)


cdef int64_t watches_hold_until(Watches watches, uint64_t client_id) except -1:
    cdef const Watcher *watcher = find_watcher(watches, client_id)
    cdef Store *store = watches.keyspace.store
    cdef int64_t until_ms = INT64_MAX
    cdef Entry *entry
    cdef Key key
    if watcher == NULL or watcher.dirty:
        return 0
    cdef const Watch *watch = watcher.first
    while watch != NULL:
        key = key_in(store, watch.key, watch.key.database)
        entry = store_find(store, &key)
        if entry != NULL and not watch.expired:
            if entry.key_flags & FLAG_EXPIRES:
                if store_is_expired(store, entry):
                    return 0
                until_ms = min(until_ms, entry_expire_ms(entry))
            until_ms = min(until_ms, field_deadline(store, &key, entry, watch.since_ms))
        watch = watch.next_of_watcher
    return until_ms if until_ms >= store.now_ms else 0


# Changes

@cython.final
cdef class TentativeWatches:
    """What a transaction that may be rolled back has done to watched keys.

    Clients are recorded as (ID, serial), since they may unwatch before the transaction ends.
    """

    cdef Watches watches
    cdef dict touched           # client -> None
    cdef dict expired           # (client, address of its Watch) -> `expired` before the transaction

    def __cinit__(self):
        self.touched = {}
        self.expired = {}

    cdef Watcher *find(self, tuple client) except? NULL:
        """NULL if its watches have been dropped."""
        cdef Watcher *watcher = find_watcher(self.watches, client[0])
        if watcher == NULL or watcher.dirty or watcher.serial != client[1]:
            return NULL
        return watcher

    def commit(self):
        for client in self.touched:
            if self.find(client) != NULL:
                make_dirty(self.watches, self.find(client))

    def rollback(self):
        for (client, address), expired in self.expired.items():
            if self.find(client) != NULL:
                (<Watch *><size_t>address).expired = expired


cdef TentativeWatches tentative_of(Watches watches):
    cdef TentativeWatches tentative = deferred_for(watches.keyspace.store, TentativeWatches)
    tentative.watches = watches
    return tentative


cdef int make_dirty(Watches watches, Watcher *watcher) except -1:
    if is_tentative(watches.keyspace.store):
        tentative_of(watches).touched[watcher.node.hash, watcher.serial] = None
        return 0
    if not watcher.dirty and watches.tracking is not None:
        note_watcher(&watches.tracking.table, watcher.link, watcher.node.hash)
    watcher.dirty = True
    drop_watches(watches, watcher)
    return 0


cdef int set_expired(Watches watches, Watch *watch, bint expired) except -1:
    if is_tentative(watches.keyspace.store):
        client = watch.watcher.node.hash, watch.watcher.serial
        tentative_of(watches).expired.setdefault((client, <size_t>watch), watch.expired)
    watch.expired = expired
    return 0


cdef list all_watchers(Watches watches):
    """Their addresses, which stay valid until `unwatch`."""
    return addresses_in(&watches.watchers)


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef const Chains *keys = &(<Watches>owner).keys
    cdef WatchedKey *watched
    if bucket_of(keys, key.hash)[0] != NULL and event_signals(event):
        watched = find_key(keys, logical_database(store, key.database), key)
        if watched != NULL:
            touch(owner, watched.first, event == EVENT_EXPIRED)


cdef void touch(void *owner, Watch *watch, bint by_expiry) noexcept with gil:
    """The key of these watches has changed, or was deleted because it had expired."""
    cdef Watch *following
    while watch != NULL:
        following = watch.next_of_key   # another client's, so it is not freed with this one
        if watch.expired and by_expiry:
            set_expired(<Watches>owner, watch, False)
        else:
            make_dirty(<Watches>owner, watch.watcher)
        watch = following


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept with gil:
    cdef uint32_t logical = logical_database(store, database)
    cdef Watch *watch
    for address in all_watchers(<Watches>owner):
        watch = (<Watcher *><size_t>address).first
        while watch != NULL:
            if watch.key.database == logical and state_in(store, watch.key, logical) != ABSENT:
                if not watch.expired:
                    make_dirty(<Watches>owner, watch.watcher)
                    break
                set_expired(<Watches>owner, watch, False)
            watch = watch.next_of_watcher


cdef bint is_changed_by_swap(Watches watches, Watch *watch, uint32_t other) except -1:
    """The watch's database has already traded places with the other one."""
    cdef KeyState now = state_in(watches.keyspace.store, watch.key, watch.key.database)
    cdef KeyState before = state_in(watches.keyspace.store, watch.key, other)
    if before == ABSENT and now == ABSENT:
        return False
    if now == PRESENT or not (watch.expired or before == ABSENT):
        return True
    set_expired(watches, watch, now == EXPIRED)
    return False


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept with gil:
    cdef Watch *watch
    for address in all_watchers(<Watches>owner):
        watch = (<Watcher *><size_t>address).first
        while watch != NULL:
            if watch.key.database in (first, second) and is_changed_by_swap(
                    <Watches>owner, watch, first + second - watch.key.database):
                make_dirty(<Watches>owner, watch.watcher)
                break
            watch = watch.next_of_watcher


cdef inline bint is_in_slots(const Watch *watch, bytes slots) except -1:
    return slots[key_slot(name_of(watch.key), watch.key.length)] != 0


@cython.final
@cython.no_gc_clear
cdef class Watches:
    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace
        self.link = LINK_PORT
        self.consumer.owner = <void *>self
        self.consumer.wants = LISTEN_CHANGED
        self.consumer.changed = on_changed
        self.consumer.emptied = on_emptied
        self.consumer.swapped = on_swapped
        resize(&self.watchers, BUCKETS_MIN)
        resize(&self.keys, BUCKETS_MIN)

    def __dealloc__(self):
        cdef Node *node
        cdef Node *following
        for node in self.watchers.buckets[:self.watchers.size]:
            while node != NULL:
                following = node.next
                drop_watches(self, <Watcher *>node)
                free(node)
                node = following
        free(self.watchers.buckets)
        free(self.keys.buckets)

    cpdef watch(self, uint64_t client_id, int database, bytes key):
        """Watch a key for a client from now on. O(1), unless both have many watches."""
        cdef Key native = self.keyspace.key(key, database)
        add_watch(self, open_watcher(self, client_id), database, &native)

    cpdef bint unchanged(self, uint64_t client_id) except -1:
        """Whether no key that a client watches has changed. O(keys)"""
        return watches_hold_until(self, client_id) != 0

    def hold_until(self, uint64_t client_id):
        """See SHARDIS.UNCHANGED."""
        return watches_hold_until(self, client_id)

    cpdef int unwatch(self, uint64_t client_id) except -1:
        """Forget what a client watches. O(keys)"""
        cdef Watcher *watcher = find_watcher(self, client_id)
        if watcher != NULL:
            drop_watches(self, watcher)
            delete(&self.watchers, &watcher.node)
        return 0

    def leave_slots(self, bytes slots not None, *, bint handed_over=False):
        """These slots (a byte for each) have moved away, so their keys count as changed. O(watches)

        handed_over: the workers' clients watch their keys in the new shard as well.
        """
        cdef Watch *watch
        for address in all_watchers(self):
            watch = (<Watcher *><size_t>address).first
            while watch != NULL and not is_in_slots(watch, slots):
                watch = watch.next_of_watcher
            if watch != NULL and (not handed_over or watch.watcher.link == LINK_PORT):
                make_dirty(self, watch.watcher)

    def take_slots(self, bytes slots not None):
        """These slots have arrived. Their keys were watched before they had values. O(watches)"""
        cdef Watch *watch
        for address in all_watchers(self):
            watch = (<Watcher *><size_t>address).first
            while watch != NULL:
                watch.expired &= not is_in_slots(watch, slots)
                watch = watch.next_of_watcher

    def forget_link(self, uint32_t link):
        """A worker has gone, and its clients with it. O(clients that watch)"""
        for address in all_watchers(self):
            if (<Watcher *><size_t>address).link == link:
                self.unwatch((<Node *><size_t>address).hash)

    cdef list keys_of(self, uint64_t client_id):
        """The names of the keys that a client watches."""
        cdef const Watcher *watcher = find_watcher(self, client_id)
        cdef const Watch *watch = NULL if watcher == NULL else watcher.first
        cdef list names = []
        while watch != NULL:
            names.append(name_of(watch.key)[:watch.key.length])
            watch = watch.next_of_watcher
        return names

    @property
    def figures(self):
        return self.watchers.count, self.keys.count

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(watches)"""
        cdef Watcher *watcher
        cdef WatchedKey *watched
        cdef Watch *watch
        cdef Key key
        cdef set pairs = set()
        assert (len(all_watchers(self)), len(addresses_in(&self.keys))) == self.figures
        for address in all_watchers(self):
            watcher = <Watcher *><size_t>address
            assert find_watcher(self, watcher.node.hash) == watcher
            assert not watcher.dirty or watcher.first == NULL
            watch = watcher.first
            while watch != NULL:
                assert watch.watcher == watcher and (address, <size_t>watch.key) not in pairs
                pairs.add((address, <size_t>watch.key))
                watch = watch.next_of_watcher
        for address in addresses_in(&self.keys):
            watched = <WatchedKey *><size_t>address
            name = name_of(watched)[:watched.length]
            key = self.keyspace.key(name, watched.database)
            assert find_key(&self.keys, watched.database, &key) == watched
            assert watched.first != NULL
            watch = watched.first
            while watch != NULL:
                assert watch.key == watched and watch.pointer[0] == watch
                pairs.remove((<size_t>watch.watcher, address))
                watch = watch.next_of_key
        assert not pairs


# Handlers; see shards/commands/transactions.py

cdef int handle_watch(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef Watches watches = <Watches?>ctx.watches
    cdef Watcher *watcher = open_watcher(watches, strtoull(argv.args[1].data, NULL, 10))
    cdef Key key
    cdef uint32_t i
    for i in range(2, argv.argc):
        key_at(shard, &argv.args[i], &key)
        add_watch(watches, watcher, shard.database, &key)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int handle_unwatch(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    (<Watches?>ctx.watches).unwatch(strtoull(argv.args[1].data, NULL, 10))
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


def register(NativeLane lane not None):
    add_with_context(lane, "SHARDIS.WATCH", handle_watch)
    add_with_context(lane, "SHARDIS.WATCHNOW", handle_watch)
    add_with_context(lane, "SHARDIS.UNWATCH", handle_unwatch)
