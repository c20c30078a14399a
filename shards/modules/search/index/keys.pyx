"""The keyspace as search sees it: which documents changed, and reads that leave no trace.

Indexes cover database 0 only.
"""

from bisect import bisect_left

cimport cython
from libc.stdint cimport int64_t, uint32_t
from libc.string cimport memcmp, memset

from shards.keyspace.entry cimport TYPE_HASH, TYPE_STREAM, Entry, entry_expire_ms, entry_type
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport (
    LISTEN_CHANGED, LISTEN_REMOVED, Database, Key, RemoveReason, Store, store_find,
)
from shards.lane.effects cimport Consumer, effects_attach, effects_detach
from shards.lane.events cimport EVENT_EXPIRE, EVENT_KEY_MISS, EVENT_NEW, EVENT_PERSIST, Event
from shards.types.field_ttls cimport earliest_deadline
from shards.types.hash cimport (
    Hash, HashItem, HashIterator, hash_deadline, hash_get, hash_has, hash_length, hash_next,
)
from shards.views.hash_entry cimport hash_load


cdef inline bint may_be_document(const Entry *entry) noexcept nogil:
    """Module types, JSON among them, are numbered after the core types."""
    return entry_type(entry) == TYPE_HASH or entry_type(entry) > TYPE_STREAM


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    if key.database != store.physical[0] or event == EVENT_KEY_MISS or event == EVENT_NEW:
        return
    # A rollback announces a key before it restores it.
    cdef Entry *entry = store_find(store, key)
    if entry == NULL or may_be_document(entry):
        note(owner, key, event == EVENT_EXPIRE or event == EVENT_PERSIST)


cdef void on_removed(void *owner, Store *store, const Key *key, Entry *entry,
                     RemoveReason reason) noexcept nogil:
    if key.database == store.physical[0] and may_be_document(entry):
        note(owner, key, False)


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept with gil:
    if database == store.physical[0]:
        (<ChangedKeys>owner).invalidate()


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept with gil:
    if first == 0 or second == 0:
        (<ChangedKeys>owner).invalidate()


cdef void note(void *owner, const Key *key, bint only_ttl) noexcept with gil:
    cdef ChangedKeys changed = <ChangedKeys>owner
    if changed.matches(key.data, key.length):
        name = key.data[:key.length]
        if changed.keyspace.store.hooks.keeper != NULL:
            changed.on_tentative(name)
        if changed.invalidated:
            return
        if only_ttl and name not in changed.keys:
            changed.retimed.add(name)
        elif changed.retimed and not only_ttl:
            changed.retimed.discard(name)
        changed.keys.add(name)
        changed.wake()
        if changed.on_backlog is not None and len(changed.keys) > changed.backlog_max:
            changed.on_backlog()


@cython.final
@cython.no_gc_clear
cdef class ChangedKeys:
    """Collects the names of the documents that were written or removed."""

    cdef Keyspace keyspace
    cdef Consumer consumer
    cdef list prefixes          # sorted, and none begins with another; empty while detached
    cdef const Database *database   # as of the last `reset`; only compared
    cdef bint invalidated
    cdef object on_change
    cdef object on_tentative    # gets a key whose change may be rolled back, before `keys` does
    cdef readonly set keys
    cdef readonly set retimed   # those of them of which only the TTL has changed
    cdef public bint is_armed
    cdef public Py_ssize_t backlog_max
    cdef public object on_backlog   # called for a change that leaves more keys than that; or None

    def __cinit__(self, Keyspace keyspace not None, on_change, on_tentative):
        self.keyspace = keyspace
        self.on_change, self.on_tentative = on_change, on_tentative
        self.prefixes = []
        self.keys, self.retimed = set(), set()
        self.consumer.owner = <void *>self
        self.consumer.wants = LISTEN_CHANGED | LISTEN_REMOVED
        self.consumer.changed = on_changed
        self.consumer.removed = on_removed
        self.consumer.emptied = on_emptied
        self.consumer.swapped = on_swapped

    def __dealloc__(self):
        if self.prefixes and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)

    def watch(self, prefixes):
        """Collect the keys with these prefixes from now on. Without any, detach. O(n log n)"""
        cdef list shortest = []
        for prefix in sorted(prefixes):
            if not shortest or not prefix.startswith(shortest[len(shortest) - 1]):
                shortest.append(prefix)
        if shortest and not self.prefixes:
            effects_attach(self.keyspace.store, &self.consumer)
            self.reset()
        elif self.prefixes and not shortest:
            effects_detach(self.keyspace.store, &self.consumer)
            self.reset()
        self.prefixes = shortest

    def watch_also(self, bytes prefix not None):
        """Add one prefix. O(log n) comparisons, plus one for each prefix that it replaces."""
        if not self.prefixes:
            self.watch([prefix])
        elif not self.matches(prefix, len(prefix)):
            start = end = bisect_left(self.prefixes, prefix)
            while end < len(self.prefixes) and self.prefixes[end].startswith(prefix):
                end += 1
            self.prefixes[start:end] = [prefix]

    @property
    def is_replaced(self):
        """Whether the whole database was flushed, swapped or restored since the last `reset`."""
        cdef Store *store = self.keyspace.store
        return self.invalidated or self.database != store.databases[store.physical[0]]

    def reset(self):
        """Forget all changes."""
        cdef Store *store = self.keyspace.store
        self.database = store.databases[store.physical[0]]
        self.invalidated = False
        self.keys.clear()
        self.retimed.clear()

    cpdef invalidate(self):
        """Treat the database as replaced."""
        self.invalidated = True
        self.on_change()

    cdef wake(self):
        if self.is_armed:
            self.is_armed = False
            self.on_change()

    cdef bint matches(self, const char *key, size_t n) except -1:
        """O(log prefixes)"""
        cdef Py_ssize_t low = 0, high = len(self.prefixes), middle
        cdef bytes prefix
        cdef int order
        while low < high:
            middle = (low + high) // 2
            prefix = <bytes>self.prefixes[middle]
            order = memcmp(key, <const char *>prefix, min(n, <size_t>len(prefix)))
            if order == 0 and n >= <size_t>len(prefix):
                return True
            if order > 0:
                low = middle + 1
            else:
                high = middle
        return False


cdef bint open_hash(Keyspace keyspace, bytes name, Hash *hash) except -1:
    cdef Key key = keyspace.key(name, 0)
    cdef Entry *entry = keyspace.live_entry(&key)
    if entry == NULL or entry_type(entry) != TYPE_HASH:
        return False
    hash_load(keyspace.store, &key, entry, hash)
    return hash_length(hash) > 0


def hash_values(Keyspace keyspace not None, bytes name not None, fields):
    """{field: [value]} for those fields that a hash has; None if there is no hash. O(fields)"""
    cdef Hash hash
    cdef HashItem item
    cdef bytes field
    cdef dict found = {}
    if not open_hash(keyspace, name, &hash):
        return None
    for field in fields:
        if hash_get(&hash, field, len(field), &item):
            found[field] = [item.value[:item.value_length]]
    return found


def hash_column(Keyspace keyspace not None, list names not None, bytes field not None, missing):
    """Yield one field of each of some hashes, or `missing`. O(1) each"""
    cdef Hash hash
    cdef HashItem item
    for name in names:
        if open_hash(keyspace, name, &hash) and hash_get(&hash, field, len(field), &item):
            yield item.value[:item.value_length]
        else:
            yield missing


def hash_items(Keyspace keyspace not None, bytes name not None):
    """All fields of a hash with their values; none if there is no hash. O(its size)"""
    cdef Hash hash
    cdef HashIterator iterator
    cdef HashItem item
    cdef dict found = {}
    memset(&iterator, 0, sizeof(iterator))
    if open_hash(keyspace, name, &hash):
        while hash_next(&hash, &iterator, &item):
            found[item.field[:item.field_length]] = item.value[:item.value_length]
    return found


def has_expired_data(Keyspace keyspace not None, bytes name not None):
    """Whether the key or one of its fields has expired, but has not been removed yet. O(1)"""
    cdef Key key = keyspace.key(name, 0)
    cdef Entry *entry = keyspace.live_entry(&key)
    cdef Hash hash
    if entry == NULL:
        entry = store_find(keyspace.store, &key)
        return entry != NULL and may_be_document(entry)
    if entry_type(entry) != TYPE_HASH:
        return False
    hash_load(keyspace.store, &key, entry, &hash)
    return 0 < earliest_deadline(hash.encoding, hash.value) < hash.now_ms


def key_expiry(Keyspace keyspace not None, bytes name not None):
    """The last millisecond before a live key expires as a whole; 0 if it will not. O(1)"""
    cdef Key key = keyspace.key(name, 0)
    cdef Entry *entry = keyspace.live_entry(&key)
    return 0 if entry == NULL else max(entry_expire_ms(entry), 0)


def next_expiry(Keyspace keyspace not None, bytes name not None):
    """The last millisecond before the key or another of its fields expires; 0 if none will.

    None if the key is missing or has expired. O(1), or O(fields) while expired ones remain.
    """
    cdef Key key = keyspace.key(name, 0)
    cdef Entry *entry = keyspace.live_entry(&key)
    cdef Hash hash
    cdef HashIterator iterator
    cdef HashItem item
    cdef int64_t deadline, field_ms = 0
    if entry == NULL:
        return None
    cdef int64_t key_ms = max(entry_expire_ms(entry), 0)
    if entry_type(entry) == TYPE_HASH:
        hash_load(keyspace.store, &key, entry, &hash)
        field_ms = earliest_deadline(hash.encoding, hash.value)
        if 0 < field_ms < hash.now_ms:
            field_ms = 0
            memset(&iterator, 0, sizeof(iterator))
            while hash_next(&hash, &iterator, &item):
                deadline = hash_deadline(&hash, item.field, item.field_length)
                if deadline and (not field_ms or deadline < field_ms):
                    field_ms = deadline
    return min(key_ms, field_ms) if key_ms and field_ms else key_ms or field_ms


def fields_expiry(Keyspace keyspace not None, bytes name not None, fields):
    """The last millisecond before one of some hash fields expires; 0 if none will.

    None if the key has none of them. O(fields)
    """
    cdef Hash hash
    cdef bytes field
    if not open_hash(keyspace, name, &hash):
        return None
    deadlines = [hash_deadline(&hash, field, len(field))
                 for field in fields if hash_has(&hash, field, len(field))]
    return min(filter(None, deadlines), default=0) if deadlines else None
