"""The hash of a key, as Python handlers see it."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memset

from shards.keyspace.entry cimport EXPIRE_NONE, TYPE_HASH, Entry
from shards.keyspace.store cimport Store, store_drop_if_empty, store_set_value, store_value_length
from shards.types.field_ttls cimport earliest_deadline
from shards.types.hash cimport (
    Hash, HashItem, HashIterator, hash_check, hash_deadline, hash_get, hash_has,
    hash_length, hash_make, hash_next, hash_scan, hash_update,
)
from shards.views.field_expiry cimport (
    expire_for_read, expire_for_write, expire_named, has_due_fields,
)
from shards.views.hash_entry cimport hash_load, hash_store


cdef enum:
    BUCKETS_A_FIELD = 10        # a scan step looks at so many times COUNT buckets at most


cdef inline bytes field_of(const HashItem *item):
    return PyBytes_FromStringAndSize(item.field, <Py_ssize_t>item.field_length)


cdef inline bytes value_of(const HashItem *item):
    return PyBytes_FromStringAndSize(item.value, <Py_ssize_t>item.value_length)


cdef void collect(void *context, const HashItem *item) noexcept with gil:
    (<list>context).append((field_of(item), value_of(item)))


@cython.final
cdef class HashView:
    """A hash by its key; a missing key is an empty hash. It survives all changes of the key."""

    @staticmethod
    def open(ctx, bytes key not None, bint write=False) -> HashView:
        """The hash at a key of the running command's database. Raises WRONGTYPE. O(1)

        The one way by which handlers come to a hash. It counts as a read or as a write.
        """
        cdef HashView view = HashView.__new__(HashView)
        cdef Entry *entry = view.access(ctx, key, write, TYPE_HASH)
        cdef Store *store = view.keyspace.store
        if has_due_fields(store, entry):
            if write:
                view.has_due = has_due_fields(store, expire_for_write(store, &view.key, entry))
            else:
                expire_for_read(store, &view.key, entry)
        return view

    cdef bint load(self, Hash *hash) noexcept:
        """The hash as it is now; False if there is none."""
        cdef Entry *entry = self.present()
        hash_load(self.keyspace.store, &self.key, entry, hash)
        return entry != NULL

    cdef int save(self, const Hash *hash) except -1:
        """Put a changed hash back; a new one becomes the key's value, an empty one goes."""
        cdef Entry *entry = self.present()
        if entry == NULL:
            store_set_value(self.keyspace.store, &self.key, TYPE_HASH, hash.encoding, hash.value,
                            EXPIRE_NONE)
            return 0
        hash_store(self.keyspace.store, &self.key, entry, hash)
        store_drop_if_empty(self.keyspace.store, &self.key, entry)
        return 0

    def __len__(self) -> int:
        cdef Hash hash
        return hash_length(&hash) if self.load(&hash) else 0

    @property
    def has_deadlines(self) -> bool:
        cdef Hash hash
        return self.load(&hash) and earliest_deadline(hash.encoding, hash.value) != 0

    def deadline(self, bytes field not None) -> int | None:
        """When a field expires, in Unix ms; 0 if it has no TTL, None if it is missing."""
        cdef Hash hash
        if not self.load(&hash) or not hash_has(&hash, field, len(field)):
            return None
        return hash_deadline(&hash, field, len(field))

    def get(self, bytes field not None) -> bytes | None:
        """The value of a field, or None."""
        cdef Hash hash
        cdef HashItem item
        if not self.load(&hash):
            return None
        if not hash_get(&hash, PyBytes_AS_STRING(field), PyBytes_GET_SIZE(field), &item):
            return None
        return value_of(&item)

    def set(self, bytes field not None, bytes value not None) -> bool:
        """Set a field and keep its TTL; True if it is new."""
        cdef Hash hash
        cdef bint is_new
        cdef Entry *entry = self.present() if self.has_due else NULL
        if entry != NULL:
            expire_named(self.keyspace.store, &self.key, entry, field, len(field))
        if not self.load(&hash):
            hash_make(&hash)
        is_new = hash_update(&hash, PyBytes_AS_STRING(field), PyBytes_GET_SIZE(field),
                             PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        self.save(&hash)
        return is_new

    def items(self) -> list[tuple[bytes, bytes]]:
        """All fields with their values. O(n)"""
        cdef list found = []
        cdef Hash hash
        cdef HashIterator iterator
        cdef HashItem item
        memset(&iterator, 0, sizeof(iterator))
        if self.load(&hash):
            while hash_next(&hash, &iterator, &item):
                found.append((field_of(&item), value_of(&item)))
        return found

    def scan(self, uint64_t cursor, int64_t count) -> tuple[int, list[tuple[bytes, bytes]]]:
        """One step of HSCAN: the next cursor (0: done), and about `count` fields with their values.

        A listpack is given as a whole. O(count)
        """
        cdef list found = []
        cdef Hash hash
        cdef int64_t buckets = 0
        if not self.load(&hash):
            return 0, found
        while True:
            cursor = hash_scan(&hash, cursor, collect, <void *>found)
            buckets += 1
            if cursor == 0 or len(found) >= count or buckets // BUCKETS_A_FIELD >= count:
                return cursor, found

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(n)"""
        cdef Hash hash
        if self.load(&hash):
            hash_check(&hash)
            if store_value_length(self.keyspace.store, self.present()) == 0:
                raise AssertionError("an empty hash is kept")
