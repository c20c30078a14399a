"""The set of a key, as Python handlers see it."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint64_t

from shards.keyspace.entry cimport EXPIRE_NONE, TYPE_SET, Entry
from shards.keyspace.store cimport store_drop_if_empty, store_set_value
from shards.types.listpack cimport Element, element_text
from shards.types.set cimport Set, set_add, set_check, set_length, set_make, set_scan, set_visit


cdef enum:
    BUCKETS_A_MEMBER = 10       # a scan step looks at so many times COUNT buckets at most


cdef inline bytes text_of(const Element *member):
    cdef char scratch[24]
    cdef size_t n
    cdef const char *data = element_text(member, scratch, &n)
    return PyBytes_FromStringAndSize(data, <Py_ssize_t>n)


cdef void collect(void *context, const Element *member) noexcept with gil:
    (<list>context).append(text_of(member))


@cython.final
cdef class SetView:
    """A set by its key; a missing key is an empty set. It survives all changes of the key."""

    @staticmethod
    def open(ctx, bytes key not None, bint write=False) -> SetView:
        """The set at a key of the running command's database. Raises WRONGTYPE. O(1)

        The one way by which handlers come to a set. The access is counted as a read's or a write's.
        """
        cdef SetView view = SetView.__new__(SetView)
        view.access(ctx, key, write, TYPE_SET)
        return view

    cdef bint load(self, Set *set) noexcept:
        """The set as it is now; False if there is none."""
        cdef Entry *entry = self.present()
        set_load(self.keyspace.store, &self.key, entry, set)
        return entry != NULL

    cdef int save(self, const Set *set) except -1:
        """Put a changed set back; a new one becomes the key's value, an empty one goes."""
        cdef Entry *entry = self.present()
        if entry == NULL:
            store_set_value(self.keyspace.store, &self.key, TYPE_SET, set.encoding, set.value,
                            EXPIRE_NONE)
            return 0
        set_save(entry, set)
        store_drop_if_empty(self.keyspace.store, &self.key, entry)
        return 0

    def __len__(self) -> int:
        cdef Set set
        return set_length(&set) if self.load(&set) else 0

    def add(self, bytes member not None) -> bool:
        """Add a member; True if it is new."""
        cdef Set set
        if not self.load(&set):
            set_make(&set, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member), 1)
        cdef bint is_new = set_add(&set, PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member))
        self.save(&set)
        return is_new

    def members(self) -> list[bytes]:
        """All members. O(n)"""
        cdef list found = []
        cdef Set set
        if self.load(&set):
            set_visit(&set, collect, <void *>found)
        return found

    def scan(self, uint64_t cursor, int64_t count) -> tuple[int, list[bytes]]:
        """One step of SSCAN: the next cursor (0: done) and about `count` members, or more. O(count)

        What is there from the first call to the last is returned at least once.
        """
        cdef list found = []
        cdef Set set
        cdef int64_t left = count
        if count < 1:
            raise ValueError("an empty scan")
        if not self.load(&set):
            return 0, found
        if left < (<int64_t>1 << 59):
            left *= BUCKETS_A_MEMBER
        while True:
            cursor = set_scan(&set, cursor, collect, <void *>found)
            if cursor == 0 or left == 0 or len(found) >= count:
                return cursor, found
            left -= 1

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(n)"""
        cdef Set set
        if self.load(&set):
            set_check(&set)
