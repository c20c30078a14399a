"""Who has read which keys; the contract is in tracking.pxd."""

import struct

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t, uintptr_t
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport (
    INVALID_ALL, INVALID_BROADCAST, INVALID_KEY, INVALID_WATCH, InvalidationEntry,
)
from protocol.native cimport likely, unlikely
from protocol.slots cimport key_slot
from shards.execution.state.blocking cimport LINK_PORT
from shards.execution.undo.undo cimport deferred_for, is_tentative
from shards.keyspace.keyspace cimport Keyspace, store_hash
from shards.keyspace.store cimport LISTEN_CHANGED, Key, Store, store_random
from shards.lane.effects cimport effects_attach, effects_detach
from shards.lane.events cimport (
    EVENT_EVICTED, EVENT_EXPIRED, EVENT_HEXPIRED, EVENT_NEW, Event, event_signals,
)
from shards.memory.allocation cimport malloc_usable_size, pool_alloc, pool_free, pool_zeroed

cdef enum:
    KEYS_FIRST = 4                      # places of a segment
    TRACKERS_FIRST = 64
    SWEPT_AT_ONCE = 64                  # segments
    FREED_AT_ONCE = 512


# -- the table

cdef inline uint32_t *clients_of(TrackedKey *key) noexcept nogil:
    return <uint32_t *>(key + 1)


cdef inline char *name_of(TrackedKey *key) noexcept nogil:
    return <char *>(clients_of(key) + key.size)


cdef inline size_t key_bytes(uint32_t size, uint32_t length) noexcept nogil:
    return sizeof(TrackedKey) + size * sizeof(uint32_t) + length


cdef inline Segment *segment_of(TrackingTable *table, uint64_t hash) noexcept nogil:
    return &table.segments[hash & (SEGMENTS - 1)]


cdef TrackedKey **look(Segment *segment, uint64_t hash, const char *key, size_t n) noexcept nogil:
    """The place of a key, or the free one where it would be; NULL: there are none."""
    cdef uint32_t upper = <uint32_t>(hash >> 32)
    cdef uint32_t mask = segment.size - 1
    cdef uint32_t i = upper & mask
    cdef TrackedKey *found
    if segment.size == 0:
        return NULL
    while True:
        found = segment.keys[i]
        if found == NULL or (
            found.hash == upper and found.length == n and memcmp(name_of(found), key, n) == 0
        ):
            return &segment.keys[i]
        i = (i + 1) & mask


cdef void resize(TrackingTable *table, Segment *segment, uint32_t size) noexcept nogil:
    cdef TrackedKey **old = segment.keys
    cdef uint32_t old_size = segment.size
    cdef uint32_t i, at
    segment.keys = <TrackedKey **>pool_zeroed(&table.pool, size * sizeof(TrackedKey *))
    segment.size = size
    for i in range(old_size):
        if old[i] != NULL:
            at = old[i].hash & (size - 1)
            while segment.keys[at] != NULL:
                at = (at + 1) & (size - 1)
            segment.keys[at] = old[i]
    pool_free(&table.pool, old)


cdef void leave_lists(TrackingTable *table, TrackedKey *key) noexcept nogil:
    """A key is given up: its clients have one less."""
    cdef uint32_t i
    cdef Tracker *tracker
    for i in range(key.count):
        tracker = &table.trackers[clients_of(key)[i]]
        tracker.items -= 1
    table.items -= key.count
    table.keys -= 1


cdef void remove(TrackingTable *table, Segment *segment, uint32_t at) noexcept nogil:
    """Take the key at a place out, and free it. O(keys after it without a gap)"""
    cdef uint32_t mask = segment.size - 1
    cdef uint32_t next = (at + 1) & mask
    leave_lists(table, segment.keys[at])
    pool_free(&table.pool, segment.keys[at])
    segment.keys[at] = NULL
    segment.count -= 1
    while segment.keys[next] != NULL:
        # It may not come to be before its home.
        if ((next - segment.keys[next].hash) & mask) >= ((next - at) & mask):
            segment.keys[at] = segment.keys[next]
            segment.keys[next] = NULL
            at = next
        next = (next + 1) & mask
    if segment.count == 0:
        pool_free(&table.pool, segment.keys)
        segment.keys = NULL
        segment.size = 0
    elif segment.size > KEYS_FIRST and segment.count * 8 < segment.size:
        resize(table, segment, segment.size // 2)


cdef void drop_gone(TrackingTable *table, TrackedKey *key) noexcept nogil:
    """Clients that have gone leave a key's list. O(clients)"""
    cdef uint32_t *clients = clients_of(key)
    cdef uint32_t i, kept = 0
    for i in range(key.count):
        if table.trackers[clients[i]].gone:
            table.trackers[clients[i]].items -= 1
        else:
            clients[kept] = clients[i]
            kept += 1
    table.items -= key.count - kept
    key.count = kept


cdef TrackedKey *widen(TrackingTable *table, TrackedKey *key) noexcept nogil:
    """A key with room for twice as many clients; the old one is freed."""
    cdef uint32_t size = key.size * 2
    cdef TrackedKey *wider = <TrackedKey *>pool_alloc(&table.pool, key_bytes(size, key.length))
    wider[0] = key[0]
    wider.size = size
    memcpy(clients_of(wider), clients_of(key), key.count * sizeof(uint32_t))
    memcpy(name_of(wider), name_of(key), key.length)
    pool_free(&table.pool, key)
    return wider


cdef void remember(TrackingTable *table, uint64_t hash, const char *key, size_t n,
                   uint32_t tracker) noexcept nogil:
    cdef Segment *segment
    cdef TrackedKey **place
    cdef TrackedKey *tracked
    cdef uint32_t i
    if unlikely(is_tentative(table.store)) and defer_read(table, key, n, tracker):
        return
    if unlikely(table.segments == NULL):
        table.segments = <Segment *>pool_zeroed(&table.pool, SEGMENTS * sizeof(Segment))
    segment = segment_of(table, hash)
    if unlikely((segment.count + 1) * 4 > segment.size * 3):
        resize(table, segment, segment.size * 2 if segment.size else KEYS_FIRST)
    place = look(segment, hash, key, n)
    tracked = place[0]
    if tracked == NULL:
        tracked = <TrackedKey *>pool_alloc(&table.pool, key_bytes(1, <uint32_t>n))
        tracked.hash = <uint32_t>(hash >> 32)
        tracked.length = <uint32_t>n
        tracked.count = 0
        tracked.size = 1
        memcpy(name_of(tracked), key, n)
        place[0] = tracked
        segment.count += 1
        table.keys += 1
    else:
        for i in range(tracked.count):
            if clients_of(tracked)[i] == tracker:
                return
        if tracked.count == tracked.size and table.gone:
            drop_gone(table, tracked)
        if tracked.count == tracked.size:
            tracked = place[0] = widen(table, tracked)
    clients_of(tracked)[tracked.count] = tracker
    tracked.count += 1
    table.trackers[tracker].items += 1
    table.items += 1


# -- what is to be told

cdef inline Told *told_of(TrackingTable *table, uint32_t link) noexcept nogil:
    return &table.port if link == <uint32_t>LINK_PORT else &table.told[link]


cdef void add_entry(Buffer *entries, uint8_t kind, uint64_t by, const char *key,
                    size_t n) noexcept nogil:
    cdef InvalidationEntry entry
    memset(&entry, 0, sizeof(entry))
    entry.kind = kind
    entry.changed_by = by
    entry.length = <uint32_t>n
    buffer_append(entries, &entry, sizeof(entry))
    buffer_append(entries, key, n)


cdef inline InvalidationEntry *entry_at(Told *told, size_t at) noexcept nogil:
    return <InvalidationEntry *>(told.now.data + at)


cdef void tell_trackers(TrackingTable *table, Segment *segment, uint32_t at,
                        uint64_t by) noexcept nogil:
    """Note for all who have read a key that it has changed, and forget it. O(clients)"""
    cdef TrackedKey *key = segment.keys[at]
    cdef Tracker *tracker
    cdef Told *told
    cdef uint32_t i
    table.changes += 1
    for i in range(key.count):
        tracker = &table.trackers[clients_of(key)[i]]
        if tracker.gone:
            continue
        told = told_of(table, tracker.link)
        if told.change != table.changes:
            told.change = table.changes
            told.entry_at = told.now.used
            add_entry(&told.now, INVALID_KEY, by, name_of(key), key.length)
        entry_at(told, told.entry_at).clients += 1
        buffer_append(&told.now, &tracker.id, sizeof(uint64_t))
    table.due = True
    remove(table, segment, at)


cdef void broadcast(TrackingTable *table, const char *key, size_t n, uint64_t by) noexcept nogil:
    """Note a changed key for each process that wants to hear of such. O(prefixes)"""
    cdef Prefix *prefix
    cdef Told *told
    cdef uint32_t i
    table.changes += 1
    for i in range(table.prefix_count):
        prefix = &table.prefixes[i]
        if prefix.length > n or memcmp(prefix.data, key, prefix.length) != 0:
            continue
        told = told_of(table, prefix.link)
        if told.change == table.changes:
            continue
        told.change = table.changes
        add_entry(&told.later, INVALID_BROADCAST, by, key, n)
        table.later = True


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef TrackingTable *table = <TrackingTable *>owner
    # That a key is new is told before what has made it, in another order than Redis signals it.
    if not event_signals(event) or event == EVENT_NEW:
        return
    if unlikely(is_tentative(store)):
        defer_change(table, key, event)
    else:
        invalidate(table, key.hash, key.data, key.length, event, table.current)


cdef void invalidate(TrackingTable *table, uint64_t hash, const char *key, size_t n, Event event,
                     uint64_t client) noexcept nogil:
    cdef Segment *segment
    cdef TrackedKey **place
    if event == EVENT_HEXPIRED:
        client = 0              # NOLOOP does not apply: no client made this change
    if table.segments != NULL:
        segment = segment_of(table, hash)
        place = look(segment, hash, key, n)
        if place != NULL and place[0] != NULL:
            tell_trackers(table, segment, <uint32_t>(place - segment.keys), client)
    if table.prefix_count:
        # Of a key that goes by itself, the client who has met it is not the cause.
        broadcast(table, key, n, 0 if event == EVENT_EXPIRED or event == EVENT_EVICTED else client)


@cython.final
cdef class TentativeTracking:
    """The changes of a transaction that may be rolled back, and its later reads of those keys."""

    cdef TrackingTable *table
    cdef list steps             # (key, event, client ID, tracker); the tracker of a change is 0
    cdef set changed

    def __cinit__(self):
        self.steps = []
        self.changed = set()

    def commit(self):
        cdef TrackingTable *table = self.table
        cdef bytes key
        cdef int event
        cdef uint64_t hash, client
        cdef uint32_t tracker
        for key, event, client, tracker in self.steps:
            hash = store_hash(table.store, key, len(key))
            if tracker == 0:
                invalidate(table, hash, key, len(key), <Event>event, client)
            elif table.trackers[tracker].id == client and not table.trackers[tracker].gone:
                remember(table, hash, key, len(key), tracker)

    def rollback(self):
        pass

    cdef int flush(self) except -1:
        """Apply the steps so far ahead of a flush, which invalidates everything in any case."""
        self.changed.clear()
        self.commit()
        self.steps.clear()
        return 0


cdef void defer_change(TrackingTable *table, const Key *key, Event event) noexcept with gil:
    cdef TentativeTracking tentative = deferred_for(table.store, TentativeTracking)
    name = PyBytes_FromStringAndSize(key.data, key.length)
    tentative.table = table
    tentative.changed.add(name)
    tentative.steps.append((name, <int>event, table.current, 0))


cdef bint defer_read(TrackingTable *table, const char *key, size_t n,
                     uint32_t tracker) noexcept with gil:
    """A read that follows a deferred change must not be invalidated by it. True: deferred too."""
    cdef TentativeTracking tentative = deferred_for(table.store, TentativeTracking)
    name = PyBytes_FromStringAndSize(key, n)
    if name not in tentative.changed:
        return False
    tentative.steps.append((name, 0, table.trackers[tracker].id, tracker))
    return True


@cython.final
@cython.no_gc_clear
cdef class Tracking:
    def __cinit__(self, Keyspace keyspace not None):
        memset(&self.table, 0, sizeof(TrackingTable))
        self.keyspace = keyspace
        self.table.store = keyspace.store
        self.table.pool.total = &self.table.bytes
        self.by_id = {}
        self.free_places = []
        self.leaving = []
        self.doomed = []
        memset(&self.consumer, 0, sizeof(Consumer))
        self.consumer.owner = &self.table
        self.consumer.wants = LISTEN_CHANGED
        self.consumer.changed = on_changed

    def __dealloc__(self):
        cdef uint32_t i
        if self.attached and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)
        self._clear()
        while self.doomed:
            self._free_segments(SEGMENTS)
        for i in range(self.table.prefix_count):
            pool_free(&self.table.pool, self.table.prefixes[i].data)
        pool_free(&self.table.pool, self.table.prefixes)
        pool_free(&self.table.pool, self.table.trackers)
        for i in range(self.table.told_size):
            free_told(&self.table.told[i])
        pool_free(&self.table.pool, self.table.told)
        free_told(&self.table.port)

    cdef int _clear(self) except -1:
        """Forget all keys; what they take is given back by and by. O(clients)"""
        cdef uint32_t i
        if self.table.segments == NULL:
            return 0
        if self.table.keys == 0:        # then no segment has any memory
            pool_free(&self.table.pool, self.table.segments)
        else:
            self.doomed.append(<uintptr_t>self.table.segments)
        self.table.segments = NULL
        self.table.keys = self.table.items = 0
        for i in range(self.table.trackers_size):
            self.table.trackers[i].items = 0
        return 0

    cdef int _free_segments(self, uint32_t count) except -1:
        """Free so many segments of the table that was given up first."""
        cdef Segment *segments = <Segment *><uintptr_t>self.doomed[0]
        cdef Segment *segment
        cdef uint32_t i, j
        for i in range(self.doomed_at, min(self.doomed_at + count, <uint32_t>SEGMENTS)):
            segment = &segments[i]
            for j in range(segment.size):
                pool_free(&self.table.pool, segment.keys[j])
            pool_free(&self.table.pool, segment.keys)
        self.doomed_at += count
        if self.doomed_at >= <uint32_t>SEGMENTS:
            self.doomed_at = 0
            pool_free(&self.table.pool, segments)
            del self.doomed[0]
        return 0

    # -- clients

    cpdef int add_link(self, uint32_t link) except -1:
        """A worker's links have come, maybe in the place of another's."""
        cdef Told *told
        if link == self.table.told_size:
            told = <Told *>pool_zeroed(&self.table.pool, (link + 1) * sizeof(Told))
            if link:
                memcpy(told, self.table.told, link * sizeof(Told))
            pool_free(&self.table.pool, self.table.told)
            self.table.told = told
            self.table.told_size = link + 1
        return 0

    def forget_link(self, uint32_t link):
        """A worker has gone, and its clients with it. O(clients + prefixes)"""
        cdef uint32_t place
        for place in list(self.by_id.values()):
            if self.table.trackers[place].link == link:
                self.forget(self.table.trackers[place].id)
        self.listen(link, False, [])
        free_told(&self.table.told[link])

    cdef uint32_t find(self, uint64_t id, uint32_t link) noexcept:
        """The place of a client whose commands are tracked; the table is attached then."""
        cdef uint32_t size = self.table.trackers_size
        cdef uint32_t place
        cdef Tracker *trackers
        found = self.by_id.get(id)
        if likely(found is not None and self.attached):
            return found
        self.attach()
        if found is not None:
            return found
        if not self.free_places:
            trackers = <Tracker *>pool_zeroed(
                &self.table.pool, (2 * size if size else TRACKERS_FIRST) * sizeof(Tracker))
            if size:
                memcpy(trackers, self.table.trackers, size * sizeof(Tracker))
            pool_free(&self.table.pool, self.table.trackers)
            self.table.trackers = trackers
            self.table.trackers_size = 2 * size if size else TRACKERS_FIRST
            # From the lowest on, but for place 0, which is nobody's.
            self.free_places.extend(range(self.table.trackers_size - 1, (size or 1) - 1, -1))
        place = self.free_places.pop()
        self.table.trackers[place].id = id
        self.table.trackers[place].link = link
        self.table.trackers[place].items = 0
        self.table.trackers[place].gone = False
        self.by_id[id] = place
        return place

    def forget(self, uint64_t id):
        """A client has gone; the keys that it has read are found out by and by. O(1)"""
        cdef Tracker *tracker
        place = self.by_id.pop(id, None)
        if place is None:
            return
        tracker = &self.table.trackers[<uint32_t>place]
        tracker.gone = True
        if tracker.items == 0:
            self.free_places.append(place)
        else:
            self.table.gone += 1
            self.leaving.append(place)

    @property
    def sweeps(self):
        """Whether somebody tracks, or memory of those who did is still to be given back."""
        return self.attached or len(self.doomed) > 0

    def sweep(self):
        """Take clients that have gone out of some keys' lists, and let go if nobody tracks.

        Due a few times a second while `sweeps`. O(keys / 64)
        """
        cdef uint32_t i, j, place
        cdef Segment *segment
        self.limit(LIMITED_AT_ONCE * 10)
        for i in range(<uint32_t>len(self.doomed)):     # the more there are, the more go: they never pile up
            if self.doomed:
                self._free_segments(FREED_AT_ONCE)
        if self.table.gone and self.table.segments != NULL:
            for i in range(<uint32_t>SWEPT_AT_ONCE):
                segment = &self.table.segments[self.sweep_at]
                self.sweep_at = (self.sweep_at + 1) & (SEGMENTS - 1)
                j = 0
                while j < segment.size:
                    if segment.keys[j] != NULL:
                        drop_gone(&self.table, segment.keys[j])
                        if segment.keys[j].count == 0:
                            remove(&self.table, segment, j)
                            j = 0       # others have moved, and the segment may have shrunk
                            continue
                    j += 1
        if self.table.gone:
            still = []
            for place in self.leaving:
                if self.table.trackers[place].items:
                    still.append(place)
                else:
                    self.table.gone -= 1
                    self.free_places.append(place)
            self.leaving = still
        if self.attached and self.table.keys == 0 and self.table.prefix_count == 0 and not self.by_id:
            effects_detach(self.keyspace.store, &self.consumer)
            self.attached = False
            if self.on_attached is not None:
                self.on_attached(False)
            self._clear()

    cdef int attach(self) except -1:
        if not self.attached:
            effects_attach(self.keyspace.store, &self.consumer)
            self.attached = True
            if self.on_attached is not None:
                self.on_attached(True)
        return 0

    # -- broadcasts

    def listen(self, uint32_t link, bint on, prefixes):
        """A process has clients that track, or has none any more; O(prefixes)

        It wants to hear of all changed keys with these prefixes, and of no others.
        """
        cdef list kept = []
        cdef uint32_t i
        cdef Prefix *prefix
        cdef bytes name
        for i in range(self.table.prefix_count):
            prefix = &self.table.prefixes[i]
            if prefix.link != link:
                kept.append((prefix.link, PyBytes_FromStringAndSize(prefix.data, prefix.length)))
            pool_free(&self.table.pool, prefix.data)
        kept += [(link, name) for name in prefixes]
        pool_free(&self.table.pool, self.table.prefixes)
        self.table.prefixes = NULL
        self.table.prefix_count = 0
        told_of(&self.table, link).listens = on
        if not kept:
            return
        self.table.prefixes = <Prefix *>pool_alloc(&self.table.pool, len(kept) * sizeof(Prefix))
        for number, name in kept:
            prefix = &self.table.prefixes[self.table.prefix_count]
            prefix.link = number
            prefix.length = <uint32_t>len(name)
            prefix.data = <char *>pool_alloc(&self.table.pool, prefix.length + 1)
            memcpy(prefix.data, PyBytes_AS_STRING(name), prefix.length)
            self.table.prefix_count += 1
        self.attach()

    # -- keys that are given up

    cdef int limit(self, uint32_t count) except -1:
        """Give up at most so many keys beyond `keys_max`, by chance, as if they had changed."""
        cdef TrackingTable *table = &self.table
        cdef Segment *segment
        cdef uint32_t i, at
        if self.keys_max == 0:
            return 0
        while count and table.keys > self.keys_max:
            count -= 1
            i = <uint32_t>store_random(table.store) & (SEGMENTS - 1)
            while table.segments[i].count == 0:
                i = (i + 1) & (SEGMENTS - 1)
            segment = &table.segments[i]
            at = <uint32_t>store_random(table.store) & (segment.size - 1)
            while segment.keys[at] == NULL:
                at = (at + 1) & (segment.size - 1)
            tell_trackers(table, segment, at, 0)
        return 0

    def leave_slots(self, bytes slots not None):
        """These slots (a byte for each) have another shard, which does not know who has read their keys.

        All who have are told, as if they had changed. O(keys)
        """
        cdef Segment *segment
        cdef uint32_t i, j
        if self.table.segments == NULL or self.table.keys == 0:
            return
        for i in range(<uint32_t>SEGMENTS):
            segment = &self.table.segments[i]
            j = 0
            while j < segment.size:
                if segment.keys[j] != NULL and slots[key_slot(name_of(segment.keys[j]), segment.keys[j].length)]:
                    tell_trackers(&self.table, segment, j, 0)
                    j = 0               # others have moved, and the segment may have shrunk
                else:
                    j += 1

    def flushed(self, uint64_t transaction=0):
        """All keys of a database have gone: everybody who tracks is told, whatever he has read."""
        cdef uint32_t i
        if is_tentative(self.table.store):
            (<TentativeTracking>deferred_for(self.table.store, TentativeTracking)).flush()
        self._clear()
        for i in range(self.table.told_size):
            if self.table.told[i].listens:
                note_all(&self.table.told[i], self.table.current, transaction)
                self.table.due = True
        if self.table.port.listens:
            note_all(&self.table.port, self.table.current, transaction)
            self.table.due = True

    # -- for tests and figures

    @property
    def figures(self):
        """Keys, places of clients in their lists, prefixes, bytes."""
        return (
            self.table.keys, self.table.items,
            len({PyBytes_FromStringAndSize(self.table.prefixes[i].data, self.table.prefixes[i].length)
                 for i in range(self.table.prefix_count)}),
            self.table.bytes,
        )

    def track(self, uint64_t id, uint32_t link, list keys):
        """A client has read these keys; for tests."""
        cdef uint32_t tracker = self.find(id, link)
        cdef uint64_t hash
        cdef bytes key
        for key in keys:
            hash = store_hash(self.table.store, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
            remember(&self.table, hash, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), tracker)
        self.limit(LIMITED_AT_ONCE)

    def take(self, uint32_t link):
        """What a process is to be told, and is told with that; for tests."""
        cdef Told *told = told_of(&self.table, link)
        cdef bytes data = (
            PyBytes_FromStringAndSize(told.now.data, told.now.used) if told.now.used else b""
        ) + (PyBytes_FromStringAndSize(told.later.data, told.later.used) if told.later.used else b"")
        told.now.used = told.later.used = 0
        return entries(data)

    @property
    def current(self):
        return self.table.current

    @current.setter
    def current(self, uint64_t id):
        self.table.current = id

    def tracked(self):
        """{key: ids of the clients that have read it}; for tests. O(all)"""
        cdef uint32_t i, j, k
        cdef Segment *segment
        cdef TrackedKey *key
        found = {}
        if self.table.segments != NULL:
            for i in range(<uint32_t>SEGMENTS):
                segment = &self.table.segments[i]
                for j in range(segment.size):
                    key = segment.keys[j]
                    if key != NULL:
                        found[PyBytes_FromStringAndSize(name_of(key), key.length)] = [
                            self.table.trackers[clients_of(key)[k]].id for k in range(key.count)
                            if not self.table.trackers[clients_of(key)[k]].gone
                        ]
        return found

    def check(self):
        """Raise AssertionError if an invariant is broken. O(all)"""
        cdef uint32_t i, j, k, count, place
        cdef uint64_t keys = 0, items = 0, hash, bytes_ = 0
        cdef Segment *segment
        cdef TrackedKey *key
        held = [0] * self.table.trackers_size
        if self.table.segments != NULL:
            bytes_ += malloc_usable_size(self.table.segments)
            for i in range(<uint32_t>SEGMENTS):
                segment = &self.table.segments[i]
                count = 0
                if segment.keys != NULL:
                    bytes_ += malloc_usable_size(segment.keys)
                for j in range(segment.size):
                    key = segment.keys[j]
                    if key == NULL:
                        continue
                    count += 1
                    bytes_ += malloc_usable_size(key)
                    hash = store_hash(self.table.store, name_of(key), key.length)
                    assert hash & (SEGMENTS - 1) == i and hash >> 32 == key.hash
                    assert look(segment, hash, name_of(key), key.length) == &segment.keys[j]
                    assert 0 < key.count <= key.size or self.table.gone
                    for k in range(key.count):
                        held[clients_of(key)[k]] += 1
                    items += key.count
                assert count == segment.count and count * 4 <= segment.size * 3
                keys += count
        assert keys == self.table.keys and items == self.table.items
        free = set(self.free_places)
        assert len(free) == len(self.free_places)
        for place in range(self.table.trackers_size):
            assert held[place] == self.table.trackers[place].items or place in free
            assert not (held[place] and place in free)
        assert {self.table.trackers[<uint32_t>place].id for place in self.by_id.values()} == set(self.by_id)
        assert len(self.leaving) == self.table.gone
        if self.table.trackers != NULL:
            bytes_ += malloc_usable_size(self.table.trackers)
        if self.table.told != NULL:
            bytes_ += malloc_usable_size(self.table.told)
        if self.table.prefixes != NULL:
            bytes_ += malloc_usable_size(self.table.prefixes)
        for i in range(self.table.prefix_count):
            bytes_ += malloc_usable_size(self.table.prefixes[i].data)
        assert self.doomed or bytes_ == self.table.bytes


cdef void free_told(Told *told) noexcept nogil:
    buffer_free(&told.now)
    buffer_free(&told.later)
    memset(told, 0, sizeof(Told))


cdef void note_all(Told *told, uint64_t by, uint64_t transaction) noexcept nogil:
    add_entry(&told.now, INVALID_ALL, by, NULL, 0)
    entry_at(told, told.now.used - sizeof(InvalidationEntry)).transaction = transaction


cdef void note_watcher(TrackingTable *table, uint32_t link, uint64_t id) noexcept nogil:
    cdef Told *told = told_of(table, link)
    add_entry(&told.now, INVALID_WATCH, 0, NULL, 0)
    entry_at(told, told.now.used - sizeof(InvalidationEntry)).clients = 1
    buffer_append(&told.now, &id, sizeof(id))
    table.due = True


def entries(bytes data not None):
    """Invalidation entries as (kind, changed by, transaction, key, client ids); for tests."""
    cdef InvalidationEntry entry
    cdef size_t at = 0
    found = []
    while at < <size_t>len(data):
        memcpy(&entry, PyBytes_AS_STRING(data) + at, sizeof(entry))
        at += sizeof(entry)
        key = data[at:at + entry.length]
        at += entry.length
        ids = list(struct.unpack_from(f"={entry.clients}Q", data, at))
        at += 8 * entry.clients
        found.append((entry.kind, entry.changed_by, entry.transaction, key, ids))
    return found
