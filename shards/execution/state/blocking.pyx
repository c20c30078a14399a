"""The table of those who wait for keys; see blocking.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memcmp, memcpy, memset

from actors.ipc.contention cimport count_awaited
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, out_of_memory, unlikely
from protocol.slots cimport key_slot
from shards.keyspace.entry cimport Entry, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    LISTEN_CHANGED, LISTEN_REMOVED, Key, RemoveReason, Store, store_find, store_hash,
)
from shards.lane.effects cimport effects_attach, effects_detach, logical_database
from shards.lane.events cimport EVENT_NEW, EVENT_XADD, EVENT_XGROUP_DESTROY, Event
from shards.types.idtree cimport (
    Id, IdCursor, IdEntry, idcursor_entry, idcursor_next, idtree_check, idtree_clear, idtree_find,
    idtree_init, idtree_insert, idtree_remove, idtree_seek_first,
)

cdef enum:
    TABLE_SIZE_FIRST = 64
    SIZE_KEEP = 4096            # a larger table is halved when it is mostly empty


cdef void *allocate(size_t n) noexcept nogil:
    cdef void *memory = malloc(n)
    if memory == NULL:
        out_of_memory(n)
    return memory


# Keys

cdef void resize_keys(BlockingTable *table, uint32_t size) noexcept nogil:
    cdef KeyQueue **fresh = <KeyQueue **>allocate(size * sizeof(KeyQueue *))
    cdef KeyQueue *queue
    cdef KeyQueue *following
    cdef uint32_t i
    memset(fresh, 0, size * sizeof(KeyQueue *))
    for i in range(table.key_size):
        queue = table.keys[i]
        while queue != NULL:
            following = queue.chain
            queue.chain = fresh[queue.hash & (size - 1)]
            fresh[queue.hash & (size - 1)] = queue
            queue = following
    free(table.keys)
    table.keys = fresh
    table.key_size = size


cdef KeyQueue *find_queue(const BlockingTable *table, uint32_t database, uint64_t hash,
                          const char *key, size_t n) noexcept nogil:
    cdef KeyQueue *queue
    if table.key_size == 0:
        return NULL
    queue = table.keys[hash & (table.key_size - 1)]
    while queue != NULL:
        if (queue.hash == hash and queue.database == database and queue.length == n
                and memcmp(key_of(queue), key, n) == 0):
            return queue
        queue = queue.chain
    return NULL


cdef KeyQueue *next_queue(const BlockingTable *table, const KeyQueue *queue) noexcept nogil:
    cdef uint32_t i
    if queue != NULL and queue.chain != NULL:
        return queue.chain
    for i in range(0 if queue == NULL else (queue.hash & (table.key_size - 1)) + 1, table.key_size):
        if table.keys[i] != NULL:
            return table.keys[i]
    return NULL


cdef KeyQueue *open_queue(BlockingTable *table, uint32_t database, const char *key,
                          size_t n) noexcept nogil:
    cdef uint64_t hash = store_hash(table.store, key, n)
    cdef KeyQueue *queue = find_queue(table, database, hash, key, n)
    if queue != NULL:
        return queue
    if table.key_count >= table.key_size:
        resize_keys(table, table.key_size * 2 if table.key_size else <uint32_t>TABLE_SIZE_FIRST)
    queue = <KeyQueue *>allocate(sizeof(KeyQueue) + n)
    memset(queue, 0, sizeof(KeyQueue))
    queue.hash = hash
    queue.database = database
    queue.length = n
    memcpy(<char *>(queue + 1), key, n)
    queue.chain = table.keys[hash & (table.key_size - 1)]
    table.keys[hash & (table.key_size - 1)] = queue
    table.key_count += 1
    return queue


cdef void drop_queue(BlockingTable *table, KeyQueue *queue) noexcept nogil:
    """It has no waiters and is not noted."""
    cdef KeyQueue **at = &table.keys[queue.hash & (table.key_size - 1)]
    while at[0] != queue:
        at = &at[0].chain
    at[0] = queue.chain
    free(queue)
    table.key_count -= 1
    if unlikely(table.key_size > SIZE_KEEP and table.key_count < table.key_size // 8):
        resize_keys(table, table.key_size // 2)


# Owners and deadlines

cdef inline Id timer_id(const Waiter *waiter) noexcept nogil:
    return Id(<uint64_t>waiter.deadline_ms, waiter.owner)


cdef Waiter *blocking_find(const BlockingTable *table, uint64_t owner) noexcept nogil:
    cdef IdEntry *found = idtree_find(&table.owners, Id(owner, 0))
    return <Waiter *>found.value if found != NULL else NULL


cdef list blocking_owners(const BlockingTable *table):
    cdef list owners = []
    cdef IdCursor cursor
    cdef bint more = idtree_seek_first(&table.owners, &cursor)
    while more:
        owners.append(idcursor_entry(&cursor).id.ms)
        more = idcursor_next(&cursor)
    return owners


cdef Waiter *earliest(const BlockingTable *table) noexcept nogil:
    cdef IdCursor cursor
    if not idtree_seek_first(&table.timers, &cursor):
        return NULL
    return <Waiter *>idcursor_entry(&cursor).value


cdef int64_t blocking_deadline(const BlockingTable *table) noexcept nogil:
    return earliest(table).deadline_ms if table.timers.count else 0


cdef Waiter *blocking_expired(const BlockingTable *table, int64_t now_ms) noexcept nogil:
    return earliest(table) if 0 < blocking_deadline(table) < now_ms else NULL


# Waiters

cdef Waiter *waiter_new(uint32_t keys, const char *raw, size_t n) noexcept nogil:
    cdef Waiter *waiter = <Waiter *>allocate(sizeof(Waiter) + keys * sizeof(Place) + n)
    memset(waiter, 0, sizeof(Waiter))
    waiter.count = keys
    waiter.since_ns = clock_ns(CLOCK_MONOTONIC)
    memcpy(raw_of(waiter), raw, n)
    waiter.command.length = <uint32_t>n
    memset(places_of(waiter), 0, keys * sizeof(Place))
    return waiter


cdef void free_waiter(void *context, Id id, void *waiter) noexcept nogil:
    free(waiter)


cdef Place *predecessor(const KeyQueue *queue, int64_t since_ns) noexcept nogil:
    """The last place that is not younger. Amortized O(1) if waiters are requeued oldest first."""
    cdef Place *place = queue.last
    if place == NULL or place.waiter.since_ns <= since_ns:
        return place
    place = queue.finger
    while place.waiter.since_ns <= since_ns:
        place = place.next
    while place != NULL and place.waiter.since_ns > since_ns:
        place = place.previous
    return place


cdef Place *first_unused_place(Waiter *waiter) noexcept nogil:
    """O(log keys), since places are used from the first on."""
    cdef Place *places = places_of(waiter)
    cdef uint32_t middle, low = 0, high = waiter.count
    while low < high:
        middle = (low + high) // 2
        if places[middle].queue != NULL:
            low = middle + 1
        else:
            high = middle
    return places + low


cdef void blocking_queue(BlockingTable *table, Waiter *waiter, const char *key, size_t n) noexcept nogil:
    cdef KeyQueue *queue = open_queue(table, waiter.run.database, key, n)
    cdef Place *previous = predecessor(queue, waiter.since_ns)
    if previous != NULL and previous.waiter == waiter:
        return                  # named twice
    cdef Place *place = first_unused_place(waiter)
    queue.finger = place
    place.waiter = waiter
    place.queue = queue
    place.previous = previous
    place.next = queue.first if previous == NULL else previous.next
    if previous != NULL:
        previous.next = place
    else:
        queue.first = place
    if place.next != NULL:
        place.next.previous = place
    else:
        queue.last = place
    if queue.waiters == 0:
        table.waited_keys += 1
        count_awaited(table.contention, key_of(queue), queue.length, 1)
    queue.waiters += 1
    if waiter.on_removal:
        if queue.on_removal == 0:
            table.removal_keys += 1
        queue.on_removal += 1


cdef Waiter *waiter_on(BlockingTable *table, uint32_t database, list keys, int wants,
                       bint on_removal, bytes raw, int64_t since_ns=0) except NULL:
    cdef Waiter *waiter = waiter_new(<uint32_t>len(keys), raw, len(raw))
    waiter.since_ns = since_ns or waiter.since_ns
    waiter.run.database = database
    waiter.wants = wants
    waiter.on_removal = on_removal
    for key in keys:
        blocking_queue(table, waiter, key, len(key))
    return waiter


cdef void blocking_add(BlockingTable *table, Waiter *waiter) noexcept nogil:
    idtree_insert(&table.pool, &table.owners, Id(waiter.owner, 0), waiter)
    if waiter.transaction:
        table.claimants += 1
    table.growth_waiters += waiter.length_min != 0
    if waiter.deadline_ms:
        idtree_insert(&table.pool, &table.timers, timer_id(waiter), waiter)
    if unlikely(not table.listens):
        table.listens = True
        effects_attach(table.store, &table.consumer)


cdef void leave_queue(BlockingTable *table, Place *place) noexcept nogil:
    cdef KeyQueue *queue = place.queue
    if queue.finger == place:
        queue.finger = place.next if place.next != NULL else place.previous
    if place.previous != NULL:
        place.previous.next = place.next
    else:
        queue.first = place.next
    if place.next != NULL:
        place.next.previous = place.previous
    else:
        queue.last = place.previous
    queue.waiters -= 1
    if place.waiter.on_removal:
        queue.on_removal -= 1
        if queue.on_removal == 0:
            table.removal_keys -= 1
    place.queue = NULL
    if queue.waiters == 0:
        table.waited_keys -= 1
        count_awaited(table.contention, key_of(queue), queue.length, -1)
        if not queue.ready and not queue.pinned:
            drop_queue(table, queue)


cdef void blocking_remove(BlockingTable *table, Waiter *waiter) noexcept nogil:
    cdef Place *place = places_of(waiter)
    cdef uint32_t i
    idtree_remove(&table.pool, &table.owners, Id(waiter.owner, 0), NULL)
    if waiter.transaction:
        table.claimants -= 1
    table.growth_waiters -= waiter.length_min != 0
    if waiter.deadline_ms:
        idtree_remove(&table.pool, &table.timers, timer_id(waiter), NULL)
    for i in range(waiter.count):
        if place[i].queue == NULL:
            break
        leave_queue(table, &place[i])


# Ready keys

cdef void note_queue(BlockingTable *table, KeyQueue *queue) noexcept nogil:
    if queue.ready:
        return
    if table.ready_first == NULL:
        table.ready_first = queue
    else:
        table.ready_last.next_ready = queue
    table.ready_last = queue
    queue.next_ready = NULL
    queue.ready = True


cdef KeyQueue *blocking_queue_of(const BlockingTable *table, uint32_t database, const Key *key) noexcept nogil:
    return find_queue(table, database, key.hash, key.data, key.length)


cdef void blocking_note_all(BlockingTable *table, Waiter *waiter) noexcept nogil:
    cdef Place *place = places_of(waiter)
    cdef uint32_t i
    for i in range(waiter.count):
        if place[i].queue != NULL:
            note_queue(table, place[i].queue)


cdef void blocking_note(BlockingTable *table, uint32_t database, const Key *key,
                        bint removed) noexcept nogil:
    cdef KeyQueue *queue = blocking_queue_of(table, database, key)
    if queue != NULL and (queue.on_removal if removed else queue.waiters):
        note_queue(table, queue)


cdef KeyQueue *blocking_ready_next(BlockingTable *table) noexcept nogil:
    cdef KeyQueue *queue = table.ready_first
    if queue == NULL:
        return NULL
    table.ready_first = queue.next_ready
    queue.ready = False
    queue.pinned += 1
    return queue


cdef void blocking_done(BlockingTable *table, KeyQueue *queue) noexcept nogil:
    queue.pinned -= 1
    if queue.waiters == 0 and not queue.ready and not queue.pinned:
        drop_queue(table, queue)


# What the effects tell

cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    cdef BlockingTable *table = <BlockingTable *>owner
    if table.owners.count and (event in (EVENT_NEW, EVENT_XADD, EVENT_XGROUP_DESTROY)
                               or (count and table.growth_waiters)):
        blocking_note(table, logical_database(store, key.database), key, False)


cdef void on_removed(void *owner, Store *store, const Key *key, Entry *entry,
                     RemoveReason reason) noexcept nogil:
    cdef BlockingTable *table = <BlockingTable *>owner
    if table.removal_keys:
        blocking_note(table, logical_database(store, key.database), key, True)


cdef Entry *entry_in(Store *store, const KeyQueue *queue, uint32_t physical) noexcept nogil:
    cdef Key key
    key.data = key_of(queue)
    key.length = queue.length
    key.hash = queue.hash
    key.slot = key_slot(key.data, key.length)
    key.database = physical
    return store_find(store, &key)


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept nogil:
    cdef BlockingTable *table = <BlockingTable *>owner
    cdef KeyQueue *queue = next_queue(table, NULL) if table.removal_keys else NULL
    cdef uint32_t logical = logical_database(store, database)
    while queue != NULL:
        if queue.database == logical and queue.on_removal and entry_in(store, queue, database):
            note_queue(table, queue)
        queue = next_queue(table, queue)


cdef void note_swapped(BlockingTable *table, uint32_t database, uint32_t before,
                       bint removed) noexcept nogil:
    """Note the keys of a database that has had the contents of another one, or those it has now."""
    cdef Store *store = table.store
    cdef KeyQueue *queue = next_queue(table, NULL)
    cdef Entry *was
    cdef Entry *now
    while queue != NULL:
        if queue.database == database:
            now = entry_in(store, queue, store.physical[database])
            if not removed:
                if now != NULL and queue.waiters:
                    note_queue(table, queue)
            elif queue.on_removal:
                was = entry_in(store, queue, before)
                if was != NULL and (now == NULL or entry_type(was) != entry_type(now)):
                    note_queue(table, queue)
        queue = next_queue(table, queue)


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept nogil:
    cdef BlockingTable *table = <BlockingTable *>owner
    if first == second or table.owners.count == 0:
        return
    note_swapped(table, first, store.physical[second], True)
    note_swapped(table, second, store.physical[first], True)
    note_swapped(table, first, 0, False)
    note_swapped(table, second, 0, False)


# Python

@cython.final
@cython.no_gc_clear
cdef class Blocking:
    def __cinit__(self, Keyspace keyspace not None):
        cdef BlockingTable *table = &self.table
        self.keyspace = keyspace
        table.store = keyspace.store
        table.pool.total = &table.bytes
        idtree_init(&table.owners)
        idtree_init(&table.timers)
        table.consumer.owner = table
        table.consumer.wants = LISTEN_CHANGED | LISTEN_REMOVED
        table.consumer.changed = on_changed
        table.consumer.removed = on_removed
        table.consumer.emptied = on_emptied
        table.consumer.swapped = on_swapped

    def __dealloc__(self):
        cdef BlockingTable *table = &self.table
        cdef KeyQueue *queue = next_queue(table, NULL)
        cdef KeyQueue *following
        if table.listens and table.store.hooks.effects != NULL:
            effects_detach(table.store, &table.consumer)
        idtree_clear(&table.pool, &table.timers, NULL, NULL)
        idtree_clear(&table.pool, &table.owners, free_waiter, NULL)
        while queue != NULL:
            following = next_queue(table, queue)
            free(queue)
            queue = following
        free(table.keys)

    @property
    def waiters(self):
        return self.table.owners.count

    @property
    def clients(self):
        return self.table.owners.count - self.table.claimants

    @property
    def waited_keys(self):
        return self.table.waited_keys

    @property
    def removal_keys(self):
        return self.table.removal_keys

    @property
    def deadline_ms(self):
        return blocking_deadline(&self.table)

    @property
    def listens(self):
        return bool(self.table.listens)

    def rest(self):
        if self.table.listens and self.table.owners.count == 0:
            self.table.listens = False
            effects_detach(self.table.store, &self.table.consumer)

    def add(self, uint64_t owner, uint32_t database, list keys not None, int wants,
            int64_t deadline_ms=0, bint on_removal=False):
        if blocking_find(&self.table, owner) != NULL:
            raise ValueError("this client is already blocked")
        cdef Waiter *waiter = waiter_on(&self.table, database, keys, wants, on_removal, b"")
        waiter.owner = owner
        waiter.deadline_ms = deadline_ms
        blocking_add(&self.table, waiter)

    def remove(self, uint64_t owner):
        cdef Waiter *waiter = blocking_find(&self.table, owner)
        if waiter == NULL:
            return False
        blocking_remove(&self.table, waiter)
        free(waiter)
        return True

    def expired(self, int64_t now_ms):
        cdef Waiter *waiter = blocking_expired(&self.table, now_ms)
        return None if waiter == NULL else waiter.owner

    def take_ready(self):
        cdef KeyQueue *queue
        cdef list taken = []
        while True:
            queue = blocking_ready_next(&self.table)
            if queue == NULL:
                return taken
            taken.append((queue.database, key_of(queue)[:queue.length], owners_of(queue)))
            blocking_done(&self.table, queue)

    def owners(self, uint32_t database, bytes key not None):
        cdef Key native = self.keyspace.key(key, database)
        cdef KeyQueue *queue = blocking_queue_of(&self.table, database, &native)
        return [] if queue == NULL else owners_of(queue)

    def check(self):
        cdef BlockingTable *table = &self.table
        cdef KeyQueue *queue = next_queue(table, NULL)
        cdef Waiter *waiter
        cdef Place *place
        cdef Place *previous
        cdef uint32_t i, keys = 0, waited = 0, removal = 0, timers = 0, places = 0
        cdef uint32_t on_removal, noted = 0
        while queue != NULL:
            assert queue.hash == store_hash(table.store, key_of(queue), queue.length)
            assert queue == find_queue(
                table, queue.database, queue.hash, key_of(queue), queue.length)
            assert queue.waiters or queue.ready or queue.pinned, "a queue that nobody needs"
            count = on_removal = 0
            place = queue.first
            previous = NULL
            while place != NULL:
                assert place.queue == queue and place.previous == previous
                assert place.waiter.run.database == queue.database
                assert previous == NULL or previous.waiter.since_ns <= place.waiter.since_ns
                count += 1
                on_removal += place.waiter.on_removal
                previous = place
                place = place.next
            assert queue.last == previous
            assert queue.finger.queue == queue if count else queue.finger == NULL
            assert count == queue.waiters and on_removal == queue.on_removal
            keys += 1
            noted += queue.ready
            waited += queue.waiters != 0
            removal += queue.on_removal != 0
            places += count
            queue = next_queue(table, queue)
        assert (keys, waited, removal) == (table.key_count, table.waited_keys, table.removal_keys)
        queue = table.ready_first
        while queue != NULL:
            assert queue.ready and (queue.next_ready != NULL or queue == table.ready_last)
            noted -= 1
            queue = queue.next_ready
        idtree_check(&table.owners)
        idtree_check(&table.timers)
        for owner in blocking_owners(table):
            waiter = blocking_find(table, owner)
            assert waiter.owner == owner
            if waiter.deadline_ms:
                timers += 1
                assert idtree_find(&table.timers, timer_id(waiter)) != NULL
            for i in range(waiter.count):
                if places_of(waiter)[i].queue == NULL:
                    break
                assert places_of(waiter)[i].waiter == waiter
                places -= 1
        assert noted == 0 and places == 0 and timers == table.timers.count
        assert table.listens or table.owners.count == 0


cdef list owners_of(const KeyQueue *queue):
    cdef list owners = []
    cdef const Place *place = queue.first
    while place != NULL:
        owners.append(place.waiter.owner)
        place = place.next
    return owners
