"""The keys of slots that change their shard, many of them in one run of bytes.

    item = Head, the key's name, bytes

A small key is one item, WHOLE, whose bytes are its parcel (persistence/migration/parcel). What else
there is, and whose turn it is, is shards/migration/moving's.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from persistence.files.crc64 cimport crc64
from persistence.rdb.encode cimport RDB_VERSION
from persistence.migration.parcel cimport (
    Contents, parcel_contents, parcel_is_large, parcel_put, parcel_write,
)
from persistence.rdb.hash_ttls cimport version_for
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport prefetch
from protocol.slots cimport key_slot
from shards.keyspace.entry cimport Entry, entry_key
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport (
    REMOVED_DELETED, Store, store_clear, store_find, store_hash, store_key_of, store_remove,
    store_walk,
)
from shards.keyspace.table cimport EntryList
from shards.lane.effects cimport (
    effects_logs, log_argument, log_command, log_done, log_number,
)


cdef packed struct Head:
    uint32_t database           # logical
    uint32_t name               # bytes of the key's name
    uint64_t length             # and of what follows it
    uint8_t kind

cdef enum:
    KIND_WHOLE = 0
    ENTRIES_AT_ONCE = 64        # of a slot; one of them has 64 KiB at most

WHOLE = KIND_WHOLE


@cython.final
cdef class Cargo:
    """Items, written one after the other until they are taken."""

    cdef Keyspace keyspace
    cdef Buffer out
    cdef public uint64_t keys

    def __cinit__(self, Keyspace keyspace not None):
        self.keyspace = keyspace

    def __dealloc__(self):
        buffer_free(&self.out)

    @property
    def size(self):
        return self.out.used

    cdef size_t _begin(self, uint32_t database, const char *name, size_t n) noexcept nogil:
        """The head of an item, whose length is not known yet; where it is."""
        cdef Head head
        cdef size_t at = self.out.used
        memset(&head, 0, sizeof(head))
        head.database = database
        head.name = <uint32_t>n
        buffer_append(&self.out, &head, sizeof(head))
        buffer_append(&self.out, name, n)
        return at

    cdef void _add_entry(self, uint32_t database, const char *name, size_t n,
                         const Entry *entry) noexcept nogil:
        cdef size_t at = self._begin(database, name, n)
        cdef size_t start = self.out.used
        if entry != NULL:
            parcel_write(&self.out, entry)
        (<Head *>(self.out.data + at)).length = self.out.used - start
        self.keys += 1

    def add_slot(self, int database, uint32_t slot, uint64_t cursor, set passed not None):
        cdef Store *store = self.keyspace.store
        cdef EntryList *found = &store.scratch
        cdef const char *name
        cdef size_t i, n
        found.count = 0
        cursor = store_walk(store, self.keyspace.number(database), False, cursor, ENTRIES_AT_ONCE,
                            slot, slot, found)
        for i in range(found.count):
            prefetch(found.entries[i])
        large = []
        for i in range(found.count):
            name = entry_key(found.entries[i], &n)
            if passed and PyBytes_FromStringAndSize(name, n) in passed:
                continue
            if parcel_is_large(store, found.entries[i]):
                large.append(PyBytes_FromStringAndSize(name, n))
            else:
                self._add_entry(database, name, n, found.entries[i])
        return cursor, large

    def add_key(self, int database, bytes key not None):
        cdef Key native = self.keyspace.key(key, database)
        cdef const Entry *entry = store_find(self.keyspace.store, &native)
        if entry != NULL and parcel_is_large(self.keyspace.store, entry):
            return False
        self._add_entry(database, native.data, native.length, entry)
        return True

    def add(self, int database, bytes key not None, uint8_t kind, bytes data not None):
        cdef size_t at = self._begin(database, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        cdef Head *head = <Head *>(self.out.data + at)
        head.kind = kind
        head.length = PyBytes_GET_SIZE(data)
        buffer_append(&self.out, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

    def take(self):
        items = PyBytes_FromStringAndSize(self.out.data, self.out.used)
        self.out.used = 0
        return items


cdef void log_restore(Store *store, Buffer *scratch, const Head *head, const char *name,
                      const uint8_t *parcel) noexcept nogil:
    """What gives the key its value anywhere. It is not compressed: that would take too long."""
    cdef Contents contents
    cdef uint16_t version
    cdef uint64_t checksum
    if head.length == 0:
        log_command(store, head.database, 2)
        log_argument(store, b"DEL", 3)
        log_argument(store, name, head.name)
        log_done(store)
        return
    contents = parcel_contents(parcel, head.length)
    version = version_for(contents.type, RDB_VERSION)
    scratch.used = 0
    buffer_append(scratch, &contents.type, 1)
    buffer_append(scratch, contents.value, contents.length)
    buffer_append(scratch, &version, 2)
    checksum = crc64(0, scratch.data, scratch.used)
    buffer_append(scratch, &checksum, 8)
    log_command(store, head.database, 6)
    log_argument(store, b"RESTORE", 7)
    log_argument(store, name, head.name)
    log_number(store, max(contents.expire_ms, 0))
    log_argument(store, scratch.data, scratch.used)
    log_argument(store, b"REPLACE", 7)
    log_argument(store, b"ABSTTL", 6)
    log_done(store)


def keep(ctx, bytes items not None, size_t offset):
    cdef Keyspace keyspace = ctx.keyspace
    cdef Store *store = keyspace.store
    cdef const char *data = PyBytes_AS_STRING(items)
    cdef size_t end = PyBytes_GET_SIZE(items)
    cdef const char *name
    cdef int slot = -1          # the one that is shown
    cdef Buffer scratch
    cdef Head head
    cdef Key key
    memset(&scratch, 0, sizeof(scratch))
    try:
        while offset < end:
            memcpy(&head, data + offset, sizeof(head))
            if head.kind != KIND_WHOLE:
                break
            name = data + offset + sizeof(head)
            offset += sizeof(head) + head.name + head.length
            assert offset <= end and head.database < store.database_count, "a broken item"
            key.data = name
            key.length = head.name
            key.hash = store_hash(store, name, head.name)
            key.slot = key_slot(name, head.name)
            key.database = store.physical[head.database]
            if <int>key.slot != slot:
                if slot >= 0:
                    keyspace.hide_slot(slot)
                slot = key.slot
                keyspace.show_slot(slot)
            store_clear(store, &key)    # only the source counts an earlier copy's expiry
            parcel_put(store, &key, <const uint8_t *>name + head.name, head.length)
            if effects_logs(store):
                log_restore(store, &scratch, &head, name, <const uint8_t *>name + head.name)
        return offset
    finally:
        if slot >= 0:
            keyspace.hide_slot(slot)
        buffer_free(&scratch)


def item(bytes items not None, size_t offset):
    cdef const char *data = PyBytes_AS_STRING(items)
    cdef Head head
    memcpy(&head, data + offset, sizeof(head))
    offset += sizeof(head)
    assert offset + head.name + head.length <= <size_t>PyBytes_GET_SIZE(items), "a broken item"
    return (
        head.database,
        PyBytes_FromStringAndSize(data + offset, head.name),
        head.kind,
        PyBytes_FromStringAndSize(data + offset + head.name, head.length),
        offset + head.name + head.length,
    )


def forget(ctx, uint32_t slot, uint32_t most, uint32_t database=0, uint64_t cursor=0):
    cdef Keyspace keyspace = ctx.keyspace
    cdef Store *store = keyspace.store
    cdef EntryList *found = &store.scratch
    cdef uint32_t number = store.physical[database]
    cdef const char *name
    cdef size_t i, n
    cdef Key key
    found.count = 0
    keyspace.show_slot(slot)
    cursor = store_walk(store, number, False, cursor, most, slot, slot, found)
    for i in range(found.count):
        prefetch(found.entries[i])
    if found.count and effects_logs(store):
        log_command(store, database, <uint32_t>found.count + 1)
        log_argument(store, b"DEL", 3)
        for i in range(found.count):
            name = entry_key(found.entries[i], &n)
            log_argument(store, name, n)
        log_done(store)
    for i in range(found.count):
        store_key_of(store, found.entries[i], number, &key)
        store_remove(store, &key, found.entries[i], REMOVED_DELETED)
    left = keyspace.slot_databases(slot)
    if not left:
        return None
    keyspace.hide_slot(slot)
    return (database, cursor) if cursor else (left[0], 0)
